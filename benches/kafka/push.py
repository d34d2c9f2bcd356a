"""An arm of measure.py that consists of an HTTP endpoint and its client.

    push.py ENDPOINT_COMMAND CLIENT_COMMAND --FLAG VALUE...

The endpoint gets the flags. It prints its URL, and its figures when it has had every record. The client's command can
name the URL and the flags in braces.
"""

import os
import shlex
import subprocess
import sys
from contextlib import ExitStack


def main() -> None:
    endpoint_command, client_command, *flags = sys.argv[1:]
    values = {name.removeprefix("--"): value for name, value in zip(flags[::2], flags[1::2], strict=True)}
    with ExitStack() as stack:
        endpoint = subprocess.Popen([*shlex.split(endpoint_command), *flags], stdout=subprocess.PIPE, text=True)
        stack.callback(endpoint.kill)
        assert endpoint.stdout
        values["url"] = endpoint.stdout.readline().strip() or sys.exit("the endpoint has not started")
        client = subprocess.Popen([word.format(**values) for word in shlex.split(client_command)], stdout=sys.stderr)
        stack.callback(client.kill)
        line = endpoint.stdout.readline().strip() or sys.exit("the endpoint has ended early")
    for name, process in (("client", client), ("server", endpoint)):
        usage = os.wait4(process.pid, 0)[2]
        line += f" {name}_cpu_us={(usage.ru_utime + usage.ru_stime) * 1e6 / int(values['records']):.1f}"
    print(line)


if __name__ == "__main__":
    main()
