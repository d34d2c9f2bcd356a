// The form that seeks the subscription or skips a record. It shows a plan, and executes only that plan.

{
  const input = (name, label, placeholder) =>
    html("input", { name, placeholder, "aria-label": label, autocomplete: "off", spellcheck: "false" });
  const forget = html(
    "label",
    { class: "muted", title: "Applies the replayed records again, which the inbox would otherwise drop" },
    html("input", { name: "forget", type: "checkbox" }),
    " inbox forgets",
  );
  const drop = html(
    "label",
    { class: "muted", title: "The unfinished records before the position never run. A seek to latest always drops them" },
    html("input", { name: "drop", type: "checkbox" }),
    " drop unfinished records",
  );
  const form = html(
    "form",
    { id: "seek-form", class: "buttons" },
    html("select", { name: "route", "aria-label": "Action" }, html("option", { value: "seek" }, "Seek to"), html("option", { value: "skip" }, "Skip offset")),
    input("target", "Position or offset", ""),
    input("partition", "Partition", ""),
    input("log", "Log", ""),
    drop,
    forget,
    html("button", { id: "seek-plan" }, "Plan"),
  );
  const [table, summary] = [html("table", { id: "seek-partitions" }), html("div", { id: "seek-summary", "aria-live": "polite" })];
  const card = html(
    "section",
    { id: "seek-card", class: "card" },
    html("div", { class: "title" }, html("h2", {}, "Seek or skip ", html("small", {}, "while the subscription runs"))),
    form,
    html("div", { class: "scroll" }, table),
    summary,
  );
  const fields = form.elements;
  // Counts the edits and requests, so that a late plan for other input is not offered.
  let version = 0;
  let shownFor;

  function reset() {
    version += 1;
    const isSeek = fields.route.value === "seek";
    Object.assign(fields.target, { required: true, placeholder: isSeek ? "-1h, earliest, latest, offset" : "offset" });
    Object.assign(fields.partition, { required: !isSeek, placeholder: isSeek ? "all partitions" : "partition" });
    fields.log.placeholder = isSeek ? "all logs" : "log, if there are several";
    forget.hidden = drop.hidden = !isSeek;
    showTable(table, [], []);
    show(summary);
  }

  const note = (text, tone = "") => html("p", { class: `note ${tone && `toned ${tone}`}` }, visible(text));

  function change({ moved, from, to, target, reason }, executed) {
    if (!moved) return badge(reason.replaceAll("_", " "), "bad");
    const text = to < from ? `back ${count(from - to)}` : to > from ? `forward ${count(to - from)}` : "same offset";
    return badge(target ? `${text}, ${count(target - to)} before the target` : text, executed ? "good" : "accent");
  }

  function showAnswer({ partitions, notes, record, executed, complete, to }, confirm) {
    const columns = [
      ["Log", "name", (row) => visible(row.log)],
      ["Partition", "number", (row) => `${row.partition}`],
      ["From", "number", (row) => count(row.from)],
      ["To", "number", (row) => count(row.to)],
      ["End", "number", (row) => count(row.end)],
      [executed ? "Result" : "Plan", "", (row) => change(row, executed)],
    ];
    showTable(table, columns, partitions);
    const [moved, left] = [true, false].map((wanted) => partitions.filter((row) => row.moved === wanted));
    let text = `${executed ? "Moved" : "This would move"} ${moved.length} of ${plural(partitions.length, "partition")} to ${to}.`;
    if (to === undefined) text = record ? skipText(record, executed) : "The record was not skipped.";
    const reasons = [...new Set(left.map((row) => `${row.reason.replaceAll("_", " ")}: ${row.detail}`))];
    const canExecute = confirm && moved.length > 0 && !record?.was_finished;
    show(
      summary,
      to !== undefined && moved.some((row) => row.from < row.to) && note(`The unfinished records before the new position ${executed ? "were" : "would be"} dropped.`, "bad"),
      note(text, complete ? executed && "good" || "" : "bad"),
      reasons.map((it) => note(it)),
      notes.map((it) => note(it, "warn")),
      canExecute && button("Execute", ["execute", version], () => confirm(text), { id: "seek-execute", class: "destructive" }),
    );
  }

  function skipText({ key, offset, was_finished }, executed) {
    const record = `offset ${offset} of key ${keyText(key)}`;
    if (was_finished) return `There is nothing to skip: ${record} is finished or has a dead letter.`;
    return `${executed ? "Skipped" : "This would skip"} ${record}.`;
  }

  // An incomplete answer of several replicas has an error status, and still lists the partitions.
  async function post(route, params, isCurrent) {
    try {
      return await request("POST", route, params);
    } catch (error) {
      if (error.body?.partitions) return error.body;
      if (isCurrent()) show(summary, note(error.message, "bad"));
      return null;
    }
  }

  async function execute(route, params, text) {
    const drops = params.drop_unfinished || params.to === "latest";
    const seeks = drops ? "Records before the new position will not run, and those after it run again." : "The records from the new position on run again.";
    const loses = route === "skip" ? "It will never run." : seeks;
    if (!(await confirmAction(route === "skip" ? "Skip" : "Seek", `${text} ${loses}`))) return;
    reset();
    show(summary, note("Waiting for the running turns, for up to 20 s."));
    const answer = await post(route, { ...params, execute: true }, () => true);
    if (answer) showAnswer(answer);
  }

  form.oninput = reset;
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (!(await confirmAction("Plan"))) return;
    reset();
    const [route, asked] = [fields.route.value, version];
    const value = (name) => fields[name].value.trim() || undefined;
    const drop_unfinished = fields.drop.checked || undefined;
    const target = route === "skip" ? { offset: value("target") } : { to: value("target"), forget: fields.forget.checked, drop_unfinished };
    const params = { consumer: status.consumer, log: value("log"), partition: value("partition"), ...target };
    const plan = await post(route, params, () => version === asked);
    // The plan has the instant that a relative time stood for.
    if (plan && version === asked) showAnswer(plan, (text) => execute(route, { ...params, to: plan.to }, text));
  };

  addPanel(card, () => {
    card.hidden = status.actions === "disabled";
    if (shownFor !== status.consumer) reset();
    shownFor = status.consumer;
  });
}
