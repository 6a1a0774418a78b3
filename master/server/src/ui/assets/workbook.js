// The page of a workbook: checks its text, draws its cells, runs it and shows how far each cell is.
const $ = (id) => document.getElementById(id);
/** Pixels of a cell, and from one cell to the next. */
const [WIDTH, HEIGHT, COLUMN, ROW] = [176, 46, 216, 60];
const CELLS_DRAWN_MAX = 1000;
const TYPING_MS = 250;

const files = { 'sales.csv': 'region,price,qty\nnorth,2.5,4\nsouth,10.0,3\nnorth,20.0,3\n' };
$('text').value = `[input]
paths = ["sales.csv"]

[set]
revenue = 'price * qty'
share = 'revenue / total'
of_region = 'revenue / region.total'

[reduce]
total = 'sum(revenue)'

[group.region]
total = 'sum(revenue)'`;

let [latest, timer, plan, bars] = [0];

const element = (name, properties) => Object.assign(document.createElement(name), properties);
const say = (className, lines) => $('verdict').replaceChildren(...lines.map((textContent) => element('p', { className, textContent })));

function shape(name, attributes, ...children) {
  const made = document.createElementNS($('graph').namespaceURI, name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.append(...children);
  return made;
}

async function post(path) {
  const body = JSON.stringify({ workbook: $('text').value, files });
  const reply = await fetch(path, { method: 'POST', headers: { 'content-type': 'application/json' }, body });
  if (reply.ok) return reply;
  throw new Error((await reply.json().catch(() => ({}))).detail ?? `${reply.status} ${reply.statusText}`);
}

/** Each cell stands one column to the right of the last one that it reads. */
function draw() {
  const [places, heights, edges, boxes] = [new Map(), [], [], []];
  bars = [];
  for (const cell of plan.cells.slice(0, CELLS_DRAWN_MAX)) {
    const reads = cell.reads.map((name) => places.get(name)).filter(Boolean);
    const column = Math.max(-1, ...reads.map((read) => read.column)) + 1;
    heights[column] = (heights[column] ?? 0) + 1;
    const [x, y] = [column * COLUMN + 1, (heights[column] - 1) * ROW + 1];
    places.set(cell.name, { column, x, y });
    for (const read of reads) {
      const [from, to] = [read.y + HEIGHT / 2, y + HEIGHT / 2];
      edges.push(shape('path', { d: `M${read.x + WIDTH} ${from}C${read.x + COLUMN} ${from} ${x - COLUMN + WIDTH} ${to} ${x} ${to}` }));
    }
    const facts = [cell.kind, cell.type, cell.cost_ns > 0 && `${cell.cost_ns.toFixed(1)} ns`].filter(Boolean).join(' · ');
    const bar = shape('rect', { class: 'done', y: HEIGHT - 4, height: 4, width: 0 });
    bars.push({ pass: cell.passes[0], bar });
    boxes.push(shape('g', { transform: `translate(${x} ${y})`, 'data-cell': cell.name },
      shape('title', {}, cell.formula ? `${cell.name} = ${cell.formula}` : cell.name),
      shape('rect', { width: WIDTH, height: HEIGHT, rx: 4 }), bar,
      shape('text', { x: 8, y: 18 }, cell.name.slice(0, 20)), shape('text', { class: 'about', x: 8, y: 35 }, facts)));
  }
  $('graph').setAttribute('width', heights.length * COLUMN);
  $('graph').setAttribute('height', Math.max(0, ...heights) * ROW);
  $('graph').replaceChildren(...edges, ...boxes);
  $('passes').replaceChildren(...plan.passes.map((pass) => element('li', { textContent: describe(pass) })));
}

const describe = (pass) => `${pass.result}: ${pass.makes.join(', ')}`;

async function check() {
  const turn = ++latest;
  $('names').textContent = `Here: ${Object.keys(files).join(', ')}`;
  const found = await (await post('/v1/workbooks:check')).json();
  if (turn !== latest) return;
  plan = found;
  draw();
  $('run').disabled = plan.passes.length === 0;
  if (plan.errors.length > 0) say('error', plan.errors.map((error) => `${error.file}:${error.line}:${error.column}: ${error.message}`));
  else say('note', [plan.passes.length > 0 ? `Cells: ${plan.cells.length}. Passes over the table: ${plan.passes.length}.` : 'Choose its input files.']);
}

function progress({ number, job }) {
  const part = job.state === 'succeeded' ? 1 : job.rows_done / (job.rows_total || Infinity);
  for (const { pass, bar } of bars) if (pass === number) bar.setAttribute('width', part * WIDTH);
  const link = element('a', { href: `/jobs/${job.id}`, textContent: `job ${job.id}` });
  $('passes').children[number - 1].replaceChildren(`${describe(plan.passes[number - 1])} · `, link, ` ${job.state}, ${job.rows_done} rows`);
}

async function* events(reply) {
  const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const lines = (rest + piece.value).split('\n');
    rest = lines.pop();
    for (const line of lines) if (line.startsWith('data:')) yield JSON.parse(line.slice(5));
  }
}

async function run() {
  clearTimeout(timer);
  latest += 1;
  for await (const event of events(await post('/v1/workbooks:run'))) {
    if (event.plan) {
      plan = event.plan;
      draw();
    }
    if (event.pass) progress(event.pass);
    if (event.error) throw new Error(event.error.message);
    if (event.done) return say('note', ['Done. The job of each pass has its result.']);
  }
  throw new Error('the master stopped responding');
}

const failed = (error) => say('error', [error.message]);
const lock = (disabled) => ['text', 'files', 'run'].forEach((id) => Object.assign($(id), { disabled }));

$('text').addEventListener('input', () => {
  clearTimeout(timer);
  timer = setTimeout(() => check().catch(failed), TYPING_MS);
});
$('files').addEventListener('change', async () => {
  for (const file of $('files').files) files[file.name] = await file.text();
  check().catch(failed);
});
$('book').addEventListener('submit', (event) => {
  event.preventDefault();
  lock(true);
  run().catch(failed).finally(() => lock(false));
});
check().catch(failed);
