// The page of the API: each operation of the OpenAPI document with its schemas, and a form that sends it.

const ANSWER_CHARS_MAX = 100_000;

const api = await (await fetch(document.getElementById('document').href)).json();
const base = (api.servers?.[0]?.url ?? '').replace(/\/$/, '');

function make(name, properties, ...children) {
  const element = Object.assign(document.createElement(name), properties);
  element.append(...children.flat().filter(Boolean));
  return element;
}

/** Text with `code` in it. */
const prose = (text = '') => text.split('`').map((part, at) => (at % 2 ? make('code', {}, part) : part));
const resolved = (thing) => (thing?.$ref ? thing.$ref.split('/').slice(1).reduce((at, key) => at[key], api) : thing);

/** Its content is made when it is first opened: schemas refer to themselves. */
function folded(className, summary, content) {
  const details = make('details', { className }, make('summary', {}, summary));
  details.addEventListener('toggle', () => details.append(...content()), { once: true });
  return details;
}

function typeName(schema) {
  if (schema.$ref) return schema.$ref.split('/').pop();
  if (schema.enum) return schema.enum.map((value) => JSON.stringify(value)).join(' | ');
  if (schema.items) return `list of ${typeName(schema.items)}`;
  return [schema.type ?? (schema.allOf ? 'all of' : schema.oneOf || schema.anyOf ? 'one of' : 'any')].flat().join(' | ');
}

/** What a schema consists of, as names and schemas. */
function members(schema) {
  const { properties = {}, required = [], items, prefixItems, additionalProperties: values, oneOf, anyOf, allOf } = resolved(schema);
  return [
    ...Object.entries(properties).map(([name, member]) => [required.includes(name) ? name : `${name}?`, member]),
    ...(oneOf ?? anyOf ?? allOf ?? prefixItems ?? []).map((choice, at) => [choice.title ?? `${at + 1}.`, choice]),
    ...[items, values].filter((inner) => inner?.$ref || inner?.properties).map((inner) => ['each', inner]),
  ];
}

function tree(name, schema = {}) {
  const inner = members(schema);
  const type = typeName(inner.length > 0 ? schema : resolved(schema));
  const line = [make('code', {}, name), ' ', make('span', { className: 'tag' }, type), ' ', make('span', { className: 'note' }, prose(schema.description ?? resolved(schema).description))];
  return inner.length > 0 ? folded('schema', line, () => inner.map((member) => tree(...member))) : make('p', { className: 'schema' }, line);
}

const contents = (of) => Object.entries(of?.content ?? {}).map(([type, { schema }]) => tree(type, schema));

/** Shows an answer as it comes, since some are streams without an end. */
async function show(answer, place) {
  place.textContent = `${answer.status} ${answer.statusText}\n\n`;
  const reader = answer.body?.pipeThrough(new TextDecoderStream()).getReader();
  while (reader && place.textContent.length < ANSWER_CHARS_MAX) {
    const { value, done } = await reader.read();
    if (done) return;
    place.append(value.slice(0, ANSWER_CHARS_MAX));
  }
  await reader?.cancel();
}

function form(method, path, { parameters = [], requestBody }) {
  const inputs = parameters.map(resolved).map((parameter) => [parameter, make('input', { type: 'text', required: parameter.required })]);
  const fields = inputs.map(([{ name, description }, input]) => make('label', { className: 'field' }, name, input, make('span', { className: 'hint' }, prose(description))));
  const [type, { example = '' }] = Object.entries(requestBody?.content ?? {})[0] ?? [null, {}];
  const value = typeof example === 'string' ? example : JSON.stringify(example, null, 2);
  const body = type && make('textarea', { className: 'mono', rows: 8, spellcheck: false, value });
  const answer = make('pre', { className: 'formula answer', hidden: true, tabIndex: 0 });
  let last;
  const onsubmit = (event) => {
    event.preventDefault();
    last?.abort();
    last = new AbortController();
    const given = (place) => Object.fromEntries(inputs.filter(([one, input]) => one.in === place && input.value).map(([one, input]) => [one.name, input.value]));
    const url = new URL(base + path.replace(/\{(\w+)\}/g, (_, name) => encodeURIComponent(given('path')[name])), location);
    url.search = new URLSearchParams(given('query'));
    answer.hidden = false;
    fetch(url, { method, headers: { ...given('header'), ...(type && { 'content-type': type }) }, body: body?.value, signal: last.signal })
      .then((reply) => show(reply, answer))
      .catch((error) => error.name === 'AbortError' || answer.append(`\n${error.message}`));
  };
  return make('form', { className: 'stack', onsubmit }, make('div', { className: 'inputs' }, fields), body && make('label', { className: 'field' }, 'Body', body),
    contents(requestBody), make('div', {}, make('button', { className: 'primary' }, 'Send')), answer);
}

function operation(method, path, entry) {
  const summary = [make('span', { className: `method ${method}` }, method), ' ', make('code', {}, path), ' ', make('span', { className: 'note' }, entry.summary)];
  const response = ([status, one]) => make('div', {}, make('strong', {}, status), ' ', prose(resolved(one).description), contents(resolved(one)));
  const [good, bad] = [true, false].map((wanted) => Object.entries(entry.responses).filter(([status]) => status < 400 === wanted));
  return folded('operation', summary, () => [make('p', {}, prose(entry.description)), form(method, path, entry), ...good.map(response), folded('', 'Refusals', () => bad.map(response))]);
}

const sections = new Map((api.tags ?? []).map(({ name }) => [name, []]));
for (const [path, methods] of Object.entries(api.paths)) {
  for (const [method, entry] of Object.entries(methods)) {
    const [tag] = entry.tags;
    sections.set(tag, [...(sections.get(tag) ?? []), operation(method.toUpperCase(), path, entry)]);
  }
}
for (const [tag, operations] of sections) document.getElementById('main').append(make('section', {}, make('h2', {}, tag), make('div', {}, operations)));
