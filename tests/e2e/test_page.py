#!/usr/bin/env python3
"""Uses the admin page of the `incidents` demo in headless Chromium, as an operator would.

    scripts/check-page [--binary PATH] [--screenshot FILE]
    scripts/kafka run -- scripts/check-page --replicas [--binary PATH] [--screenshot FILE]

Finds the parked key, fixes its cause, redrives it and sees it finish. Also checks the token, pauses, a discard,
an outage, links to two consumers, and that a key with HTML stays text. Then it operates three tenants from the
overview, and resolves the held keys of the `held_outbox` example, which must be in the same folder.

With --replicas it runs three processes on Kafka instead. It finds a hung key from a replica that does not own it,
pauses it, restarts each process, seeks, and checks that no turn of the key starts until it is resumed.

Without --binary it builds the examples. It installs Debian's chromium and chromium-driver if they are missing, which
needs root.

Last line: page=ok, and the counters.
"""

import argparse
import base64
import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
STUCK_KEY = "case-891"
HTML_KEY = "<img src=x onerror=\"document.title='injected'\"><b>&amp;</b>"
FAILING_TENANT = "<b>globex &amp; #1"
HUNG_KEY = "case-hanging"
MEMBERS = ["web-1", "web-2", "<b>web-3</b>"]
TOKEN = "the-token-of-all-replicas"
WAIT_SECONDS = 60
CHROMIUM_FLAGS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--hide-scrollbars",
]


class CheckError(Exception):
    """The page, the demo or the browser did not do what was expected."""


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise CheckError(f"timed out waiting for {what}")
        time.sleep(0.1)


class Process:
    """A child process whose output goes to a file."""

    def __init__(self, child: "subprocess.Popen[bytes]", output: Path) -> None:
        self.child = child
        self.output = output

    def printed(self, pattern: str) -> str:
        """Waits for `pattern` in the output, and returns its first group."""
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            has_ended = self.child.poll() is not None
            text = self.output.read_text(errors="replace")
            if found := re.search(pattern, text, re.MULTILINE):
                return found[1]
            if has_ended or time.monotonic() > deadline:
                raise CheckError(f"{self.child.args!r} did not print {pattern!r}:\n{text[-2000:]}")
            time.sleep(0.1)


@contextlib.contextmanager
def started(command: list[str], output: Path, **variables: str) -> Iterator[Process]:
    """Runs a command in its own process group, which is killed at the end."""
    with output.open("wb") as file:
        child = subprocess.Popen(command, stdout=file, stderr=file, env=os.environ | variables, start_new_session=True)
    try:
        yield Process(child, output)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        child.wait()


class Browser:
    """A WebDriver session. Elements are selected by XPath."""

    def __init__(self, port: str, profile: Path) -> None:
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        self.url = f"http://127.0.0.1:{port}/session"
        options = {"args": [*CHROMIUM_FLAGS, f"--user-data-dir={profile}"]}
        wanted = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"}}
        self.url += "/" + self.post("", {"capabilities": {"alwaysMatch": wanted}})["sessionId"]

    def post(self, path: str, body: dict[str, Any]) -> Any:
        request = urllib.request.Request(self.url + path, json.dumps(body).encode())
        try:
            with self.opener.open(request, timeout=2 * WAIT_SECONDS) as response:
                return json.load(response)["value"]
        except urllib.error.HTTPError as error:
            raise CheckError(json.load(error)["value"]["message"]) from None

    def devtools(self, command: str, **params: object) -> Any:
        return self.post("/goog/cdp/execute", {"cmd": command, "params": params})

    def text(self, xpath: str) -> str:
        script = "return document.evaluate(arguments[0], document, null, XPathResult.STRING_TYPE).stringValue"
        return str(self.post("/execute/sync", {"script": script, "args": [xpath]}))

    def wait_for_text(self, xpath: str, text: str) -> None:
        wait_for(f"{text!r} in {xpath}", lambda: text in self.text(xpath))

    def use(self, xpath: str, action: str, body: dict[str, Any]) -> None:
        """Retries while the element is missing, hidden or being replaced."""

        def attempt() -> bool:
            try:
                (element,) = self.post("/element", {"using": "xpath", "value": xpath}).values()
                self.post(f"/element/{element}/{action}", body)
            except CheckError as error:
                if not re.match("no such element|stale element|element (not interactable|click)", str(error)):
                    raise
                return False
            return True

        wait_for(f"{action} on {xpath}", attempt)

    def click(self, xpath: str) -> None:
        self.use(xpath, "click", {})

    def submit(self, field: str, text: str) -> None:
        self.use(f"//*[@id='{field}']", "clear", {})
        self.use(f"//*[@id='{field}']", "value", {"text": text + "\n"})


GROUPS = "//*[@id='groups']"
EXPLANATION = "//*[@id='explanation']"
MEMBERS_TABLE = "//*[@id='members']"
OWNER = f"{EXPLANATION}//dt[.='Owner']/../dd"
STATE = f"{EXPLANATION}/div/@data-state"
TENANT_STATE = f"{EXPLANATION}/div/@data-tenant"
TENANTS = "//*[@id='tenants']"
HEALTH = "//*[@id='health']"
TOAST = "//*[@id='toast']"


def button(within: str, label: str) -> str:
    return f"{within}//button[.='{label}']"


def fix_cause(browser: Browser) -> None:
    """Creates the file that the error on the page names."""
    browser.wait_for_text(f"{EXPLANATION}//pre", "; create ")
    Path(browser.text(f"{EXPLANATION}//pre").split("; create ")[1]).touch()


def check_html_key(browser: Browser, token: str) -> None:
    """The key is text in the table, the explanation and the dialog. A discard needs the token and a confirmation."""
    browser.wait_for_text(GROUPS, HTML_KEY)
    browser.submit("key", HTML_KEY)
    browser.wait_for_text(STATE, "parked")
    browser.wait_for_text(f"{EXPLANATION}//pre", f"{HTML_KEY} has no applicant")
    if "Payload" in browser.text(EXPLANATION):
        raise CheckError("the page shows a payload without the token")

    browser.click(button(EXPLANATION, "Discard"))
    browser.submit("token", "wrong")
    browser.wait_for_text("//*[@id='token-reason']", "The token is wrong")
    browser.submit("token", token)
    browser.wait_for_text("//*[@id='confirm-text']", HTML_KEY)
    browser.click("//*[@id='confirm-cancel']")
    browser.wait_for_text(f"({EXPLANATION}//pre)[2]", HTML_KEY)
    if browser.text("count(//img | //b)") != "0" or "injected" in browser.text("//title"):
        raise CheckError("a key was parsed as HTML")
    if browser.text(STATE) != "parked" or browser.text(TOAST):
        raise CheckError("a cancelled discard was sent")

    browser.click(button(EXPLANATION, "Discard"))
    browser.click("//*[@id='confirm']")
    browser.wait_for_text(STATE, "idle")
    wait_for("the discarded key to leave the table", lambda: HTML_KEY not in browser.text(GROUPS))


def find_stuck_key(browser: Browser) -> None:
    browser.click(f"{GROUPS}//tr[.//span[.='Parked']]/td[1]/button")
    browser.wait_for_text(f"{EXPLANATION}//h2", STUCK_KEY)
    browser.wait_for_text(EXPLANATION, "Fix the cause, then redrive")
    browser.wait_for_text(EXPLANATION, "Confirmation of receipt")


def check_redrive(browser: Browser) -> None:
    fix_cause(browser)
    browser.click(button(EXPLANATION, "Redrive"))
    browser.wait_for_text(TOAST, "Redrive: requested")
    browser.wait_for_text(STATE, "idle")
    browser.wait_for_text("//*[@id='tiles']", "0 parked")
    wait_for("the redriven key to leave the table", lambda: STUCK_KEY not in browser.text(GROUPS))


def check_pauses(browser: Browser) -> None:
    for within, what in [("//header", " consumer"), ("//*[@id='partitions']", ""), (EXPLANATION, " key")]:
        for verb in ["Pause", "Resume"]:
            browser.click(button(within, verb + what))
            browser.wait_for_text(TOAST, f"{verb}{what}: done")


def check_outage(browser: Browser, cause: Path) -> None:
    def is_reported() -> bool:
        cause.touch()  # The demo deletes it at the end of a scheduled outage.
        problems = browser.text("//*[@id='problems']")
        return browser.text(HEALTH) == "Not ready" and f"the database is down while {cause} exists" in problems

    wait_for("the outage and its cause", is_reported)
    cause.unlink(missing_ok=True)
    browser.wait_for_text(HEALTH, "Ready")


def check_consumers(browser: Browser, url: str) -> None:
    """A link selects a consumer and a key, in an open page and in a new one. Only `archive` parks the key."""
    selected = "//*[@id='consumer']/option[@selected]"
    for reload in [False, True]:
        for fragment, consumer, state in [("consumer=audit&", "audit", "idle"), ("consumer=archive&", "archive", "parked")]:
            browser.post("/url", {"url": f"{url}#{fragment}key={STUCK_KEY}"})
            if reload:
                browser.post("/refresh", {})
            browser.wait_for_text(selected, consumer)
            browser.wait_for_text(STATE, state)
    browser.click("//*[@id='consumer']/option[.='audit']")
    browser.wait_for_text(STATE, "idle")
    if "consumer=audit" not in browser.post("/execute/sync", {"script": "return location.hash", "args": []}):
        raise CheckError("the link does not name the selected consumer")
    browser.post("/url", {"url": "about:blank"})
    browser.post("/url", {"url": f"{url}#key={STUCK_KEY}"})
    browser.wait_for_text(STATE, "parked")
    browser.click("//*[@id='close-explained']")


def check_charts_and_console(browser: Browser) -> None:
    for chart in ["throughput", "lag"]:
        browser.wait_for_text(f"//*[@id='{chart}']/*[local-name()='polyline']/@points", " ")
    check_console(browser)


def check_console(browser: Browser) -> None:
    for entry in browser.post("/se/log", {"type": "browser"}):
        # The wrong token causes a 401. Anything else is a script error or violates the content security policy.
        if "status of 401" not in entry["message"]:
            raise CheckError(f"the browser logged: {entry['message']}")


def check_outbox(browser: Browser, binary: Path, work: Path) -> None:
    """In a process without a consumer, a retried record is held again, and a discard lets its key continue."""
    held, backlog = "//*[@id='outboxes-keys']", "//*[@id='outboxes']//tr[td[1]='orders']/td[3]"
    with started([str(binary)], work / "relay.log") as relay:
        browser.post("/url", {"url": relay.printed(r"^admin: (\S+)\n")})
        browser.post("/se/log", {"type": "browser"})  # Drops the entries of the previous page.
        browser.wait_for_text(held, "<b>order-8</b>")
        browser.wait_for_text(backlog, "4")
        browser.wait_for_text("//*[@id='versions-keys']", "Waits for version 1")
        browser.wait_for_text("//*[@id='versions-keys']", "no such owner")
        browser.click(button(f"{held}//tr[td[1]='order-7']", "Retry"))
        browser.submit("token", relay.printed(r"^token: (\S+)\n"))
        browser.wait_for_text(TOAST, "Retry: requested for 1 record")
        for key, left in [("<b>order-8</b>", "2"), ("order-7", "0")]:
            browser.click(button(f"{held}//tr[td[1]='{key}']", "Discard"))
            browser.wait_for_text("//*[@id='confirm-text']", key)
            browser.click("//*[@id='confirm']")
            browser.wait_for_text(backlog, left)
        check_timers(browser)
        if entries := browser.post("/se/log", {"type": "browser"}):
            raise CheckError(f"the browser logged: {entries}")
        relay.child.send_signal(signal.SIGINT)
        if (published := relay.printed(r"^published=(\d+)\n")) != "3":
            raise CheckError(f"the relay published {published} records, expected 3")


def check_timers(browser: Browser) -> None:
    """A timer is found by its key, and cancelled."""
    timers, note = "//*[@id='timers']", "//*[@id='timers']/../../p"
    browser.wait_for_text(timers, "<i>reminder</i>")
    browser.submit("timer-key", "<b>invoice-2</b>")
    browser.wait_for_text(note, "Showing 1 timer of this key")
    browser.click(button(timers, "Cancel timer"))
    browser.wait_for_text("//*[@id='confirm-text']", "<b>invoice-2</b>")
    browser.click("//*[@id='confirm']")
    browser.wait_for_text(note, "Showing 0 timers of this key")
    browser.submit("timer-key", "")
    browser.wait_for_text(note, "Showing the first 1 of 1")


def check_failing_tenant(browser: Browser, cause: Path, token: str) -> None:
    """The overview is not green, and leads to the tenant. One more click redrives all its keys."""
    row = "//*[@id='consumers']//tr[td[1]='webhooks']"
    browser.wait_for_text(row, "dead letters")
    browser.wait_for_text("//*[@id='consumers']//tr[td[1]='archive']/td[2]/span/@class", "good")
    browser.wait_for_text(f"{HEALTH}/@class", "warn")
    browser.click(button(row, FAILING_TENANT))
    browser.wait_for_text(f"{EXPLANATION}//h2", "Dead letters")
    browser.wait_for_text(f"{EXPLANATION}//pre", "HTTP 503")
    browser.wait_for_text(EXPLANATION, "of 20 keys")
    browser.click("//*[@id='close-explained']")
    browser.wait_for_text(f"{GROUPS}//tr[@class='tenant'][.//button='{FAILING_TENANT}']", "dead letters of 20 keys")
    if int(browser.text(f"count({GROUPS}//tr[contains(td[1], 'globex')])")) > 4 or browser.text("count(//b)") != "0":
        raise CheckError("the keys of a tenant are not grouped, or its name was parsed as HTML")
    cause.unlink()
    browser.click(button(GROUPS, "Redrive tenant"))
    browser.submit("token", token)
    browser.wait_for_text(TOAST, "Redrive tenant: requested")
    wait_for("the redrive", lambda: browser.text("//*[@id='tiles']/div[small='Dead letters']/strong") == "0")


def check_tenant_controls(browser: Browser) -> None:
    browser.wait_for_text(f"{TENANTS}//tr[td[1]='initech']", "Postponed")
    browser.submit("key", "acmee")
    browser.wait_for_text(TENANT_STATE, "unknown")
    browser.click(button(EXPLANATION, "Pause tenant"))
    browser.wait_for_text("//*[@id='confirm-text']", "No tenant named acmee")
    browser.click("//*[@id='confirm-cancel']")

    browser.submit("key", "initech")
    browser.wait_for_text(EXPLANATION, "50/s per member")
    browser.click(button(EXPLANATION, "Change limits"))
    browser.click("//*[@id='limits-form']//option[@value='true']")
    browser.submit("limits-rate", "0.5")
    browser.wait_for_text(TOAST, "Change limits: done; it is stored")
    browser.click(button(EXPLANATION, "Pause tenant"))
    browser.wait_for_text(TOAST, "Pause tenant: done; it is stored")


def check_tenants(browser: Browser, binary: Path, work: Path) -> None:
    """Only the second consumer has incidents. A pause and a limit are still there after a restart."""
    folder = work / "tenants"
    command = [str(binary), "--dir", str(folder), "--admin", "127.0.0.1:0", "--partitions", "1", "--no-traffic"]
    for is_restart in [False, True]:
        with started([*command, "--webhooks", FAILING_TENANT], work / "tenants.log") as demo, page_on_failure(browser):
            url = demo.printed(r"^admin: (\S+)\n")
            browser.post("/se/log", {"type": "browser"})  # Drops the entries of the previous page.
            browser.post("/url", {"url": url})
            if is_restart:
                # From the overview, a search finds the tenant's consumer.
                browser.submit("key", "initech")
                browser.wait_for_text(TENANT_STATE, "paused")
                browser.wait_for_text(EXPLANATION, "0.5/s for the whole subscription")
            else:
                check_failing_tenant(browser, folder / "endpoint-down", demo.printed(r"^token: (\S+)\n"))
                check_tenant_controls(browser)
            check_console(browser)
            browser.post("/url", {"url": "about:blank"})


def save_screenshot(browser: Browser, file: Path) -> None:
    """Waits until the charts are full."""
    time.sleep(max(0, 59 - browser.post("/execute/sync", {"script": "return performance.now()", "args": []}) / 1000))
    file.write_bytes(base64.b64decode(browser.devtools("Page.captureScreenshot", format="png")["data"]))


def check_one_process(browser: Browser, binary: Path, work: Path, screenshot: Path | None) -> str:
    command = [str(binary), "--dir", str(work / "demo"), "--admin", "127.0.0.1:0", "--partitions", "4", "--audit"]
    with started([*command, "--poison", HTML_KEY], work / "demo.log") as demo, page_on_failure(browser):
        url = demo.printed(r"^admin: (\S+)\n")
        browser.post("/url", {"url": url})
        browser.click(button("//*[@id='consumers']", "archive"))
        check_html_key(browser, demo.printed(r"^token: (\S+)\n"))
        check_consumers(browser, url)
        find_stuck_key(browser)
        if screenshot:
            save_screenshot(browser, screenshot)
        check_redrive(browser)
        check_pauses(browser)
        check_outage(browser, work / "demo" / "outage")
        check_charts_and_console(browser)
        demo.child.send_signal(signal.SIGINT)
        counters = demo.printed(r"^(handled=.*)\n")
        if not re.search(r"skipped=0 duplicated=0 reordered=0 .* redriven=[1-9]", counters):
            raise CheckError(f"the demo lost, repeated or reordered records: {counters}")
        browser.wait_for_text(HEALTH, "Unreachable")
        return counters


class Replicas:
    """The processes of one subscription on Kafka, by member name. The first one sends the events."""

    def __init__(self, binary: Path, work: Path, topic: str, stack: contextlib.ExitStack) -> None:
        self.binary, self.work, self.stack = binary, work, stack
        self.log = f"kafka://{os.environ['PROCESSION_KAFKA']}/{topic}"
        self.addresses = {name: self.reserve_port() for name in MEMBERS}
        self.running: dict[str, Process] = {}
        self.outputs: list[Path] = []

    def reserve_port(self) -> str:
        """A server can bind the port, because this socket does not listen."""
        reserved = self.stack.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reserved.getsockname()[1]}"

    def start(self, name: str) -> None:
        folder = self.work / f"demo-{MEMBERS.index(name)}"
        command = [str(self.binary), "--dir", str(folder), "--log", self.log, "--partitions", "6"]
        command += ["--member-name", name, "--admin", self.addresses[name]]
        command += [f"--peer={address}" for address in self.addresses.values()]
        command.append("--hang" if name == MEMBERS[0] else "--no-traffic")
        self.outputs.append(self.work / f"replica-{len(self.outputs)}.log")
        self.running[name] = self.stack.enter_context(started(command, self.outputs[-1], PROCESSION_ADMIN_TOKEN=TOKEN))
        self.running[name].printed(r"^admin: (\S+)\n")

    def stop(self, name: str) -> None:
        process = self.running.pop(name)
        process.child.send_signal(signal.SIGINT)
        process.printed(r"^(handled=.*)\n")
        process.child.wait(WAIT_SECONDS)

    def hung_turns(self) -> int:
        """How many turns of the hung key have started, in all processes so far."""
        return sum(output.read_text(errors="replace").count(f"hang: {HUNG_KEY}") for output in self.outputs)

    def open_page(self, browser: Browser, name: str, fragment: str = "") -> None:
        browser.post("/url", {"url": "about:blank"})
        browser.post("/url", {"url": f"http://{self.addresses[name]}/#{fragment}"})


def wait_for_balance(browser: Browser) -> None:
    owned = [f"count(//*[@id='partitions']//tr[td[3]='{name}'][not(.//span[.='Unknown' or .='Draining'])])" for name in MEMBERS]
    browser.wait_for_text(f"concat({', '.join(owned)})", "222")


def pause_hung_key(browser: Browser, replicas: Replicas, screenshot: Path | None) -> None:
    replicas.open_page(browser, MEMBERS[0], f"key={HUNG_KEY}")
    wait_for_balance(browser)
    browser.wait_for_text(STATE, "running")
    owner = browser.text(OWNER)
    replicas.open_page(browser, next(name for name in MEMBERS if name != owner))
    browser.click(f"{GROUPS}//tr[.//span[.='Slow turn']][td='{owner}']/td[1]/button")
    browser.wait_for_text(f"{EXPLANATION}//h2", HUNG_KEY)
    browser.wait_for_text(EXPLANATION, "may hang")
    browser.wait_for_text(OWNER, owner)
    browser.wait_for_text(MEMBERS_TABLE, MEMBERS[2])
    if browser.text("count(//b)") != "0":
        raise CheckError("a member name was parsed as HTML")
    if screenshot:
        save_screenshot(browser, screenshot)
    browser.click(button(EXPLANATION, "Pause key"))
    browser.submit("token", TOKEN)
    browser.wait_for_text(TOAST, "Pause key: done")


def restart_each(browser: Browser, replicas: Replicas) -> None:
    """Afterwards, no process is left that received the pause from the operator."""
    for name in MEMBERS:
        replicas.open_page(browser, next(other for other in MEMBERS if other != name), f"key={HUNG_KEY}")
        replicas.stop(name)
        browser.wait_for_text(f"{MEMBERS_TABLE}//tr[td='{replicas.addresses[name]}']", "Unreachable")
        browser.wait_for_text(HEALTH, "Partial view")
        replicas.start(name)
        wait_for_balance(browser)
    # The state is `paused` only if the owner has read a record of the key, and holds it back.
    browser.wait_for_text(STATE, "paused")


def seek_back(browser: Browser) -> None:
    """The form plans and moves the partitions of all replicas."""
    summary = "//*[@id='seek-summary']"
    # The browser keeps the token for each replica's page, and may have it for this one.
    if browser.text("count(//*[@id='unlock'][@hidden])") == "0":
        browser.click("//*[@id='unlock']")
        browser.submit("token", TOKEN)
    browser.wait_for_text(EXPLANATION, "Payload")
    browser.use("//*[@id='seek-form']/input[@name='target']", "value", {"text": "-1h\n"})
    browser.wait_for_text(summary, "This would move 6 of 6 partitions")
    browser.click("//*[@id='seek-execute']")
    browser.click("//*[@id='confirm']")
    browser.wait_for_text(summary, "Moved 6 of 6 partitions")
    browser.wait_for_text("//*[@id='seek-partitions']", "back ")


def check_replicas(browser: Browser, binary: Path, work: Path, screenshot: Path | None) -> str:
    with contextlib.ExitStack() as stack:
        replicas = Replicas(binary, work, "permits" if screenshot else f"{work.name}-permits", stack)
        stack.enter_context(page_on_failure(browser))
        for name in reversed(MEMBERS):
            replicas.start(name)
        pause_hung_key(browser, replicas, screenshot)
        before = replicas.hung_turns()
        restart_each(browser, replicas)
        seek_back(browser)
        browser.post("/refresh", {})
        browser.wait_for_text(STATE, "paused")
        if before == 0 or replicas.hung_turns() != before:
            raise CheckError(f"the key had {before} turns before its pause, and has {replicas.hung_turns()} now")
        browser.click(button(EXPLANATION, "Resume key"))
        browser.wait_for_text(TOAST, "Resume key: done")
        wait_for("a turn of the resumed key", lambda: replicas.hung_turns() > before)
        check_charts_and_console(browser)
        return f"replicas={len(MEMBERS)} restarts={len(replicas.outputs) - len(MEMBERS)} turns_while_paused=0"


@contextlib.contextmanager
def page_on_failure(browser: Browser) -> Iterator[None]:
    try:
        yield
    except CheckError:
        print(browser.text("//header"), browser.text("//main"), browser.text(TOAST), file=sys.stderr)
        print(browser.post("/se/log", {"type": "browser"}), file=sys.stderr)
        raise


def check(binary: Path, has_replicas: bool, screenshot: Path | None, work: Path) -> str:
    with started(["chromedriver", "--port=0"], work / "driver.log") as driver:
        browser = Browser(driver.printed(r"started successfully on port (\d+)"), work / "profile")
        # In a narrower window, the parked key's error is cut off before its temporary path.
        width = 1180 if screenshot else 1280
        browser.devtools("Emulation.setDeviceMetricsOverride", width=width, height=1028, deviceScaleFactor=1, mobile=False)
        if has_replicas:
            return check_replicas(browser, binary, work, screenshot)
        counters = check_one_process(browser, binary, work, screenshot)
        browser.post("/url", {"url": "about:blank"})
        check_tenants(browser, binary, work)
        check_outbox(browser, binary.with_name("held_outbox"), work)
        return counters


def build(features: str) -> Path:
    examples = ["--example", "incidents", "--example", "held_outbox"]
    subprocess.run(["cargo", "build", "--quiet", "--features", features, *examples], cwd=ROOT, check=True)
    return ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/examples/incidents"


def install_browser() -> None:
    if not shutil.which("chromedriver"):
        subprocess.run(["apt-get", "update", "-q"], check=True)
        packages = ["chromium", "chromium-driver", "fonts-liberation"]
        subprocess.run(["apt-get", "install", "-y", "-q", "--no-install-recommends", *packages], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, help="the built `incidents` example")
    parser.add_argument("--screenshot", type=Path, help="save the page as a PNG file; adds a minute. Use a new broker")
    parser.add_argument("--replicas", action="store_true", help="check three processes on Kafka")
    args = parser.parse_args()
    if args.replicas and "PROCESSION_KAFKA" not in os.environ:
        parser.error("--replicas needs a broker; run it with `scripts/kafka run --`")
    if args.screenshot:
        MEMBERS[2] = "web-3"  # The manual shows ordinary names.
    # Run the `finally` blocks, which stop the children.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    install_browser()
    binary = args.binary.resolve() if args.binary else build("admin,sqlite,kafka" if args.replicas else "admin,sqlite")
    with tempfile.TemporaryDirectory(prefix="page-", ignore_cleanup_errors=True) as work:
        try:
            print("page=ok", check(binary, args.replicas, args.screenshot, Path(work)))
        except CheckError as error:
            sys.exit(f"check-page: {error}")


if __name__ == "__main__":
    main()
