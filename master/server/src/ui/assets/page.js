// What every page does: colours, local times, buttons that ask the API for something.

const NOTICE_MS = 6_000;
const COOKIE_S = 365 * 24 * 3600;

/** Shows a word of what happened, and lets a screen reader say it. */
export function notice(text, bad = false) {
  const line = document.createElement('p');
  line.textContent = text;
  if (bad) line.className = 'bad';
  document.getElementById('notices').append(line);
  setTimeout(() => line.remove(), NOTICE_MS);
}

/** Moments in the reader's time zone, which their title names. */
export function localTimes(root) {
  const { timeZone } = new Intl.DateTimeFormat().resolvedOptions();
  for (const time of root.querySelectorAll('time')) {
    const moment = new Date(time.dateTime);
    if (Number.isNaN(moment.getTime())) continue;
    time.title = `${timeZone}; ${time.dateTime}`;
    time.textContent = new Date(moment - moment.getTimezoneOffset() * 60_000).toISOString().slice(0, -5).replace('T', ' ');
  }
}

/** What an answer that is no success says of itself. */
export async function trouble(answer) {
  try {
    const problem = await answer.json();
    return problem.detail ?? `${answer.status} ${answer.statusText}`;
  } catch {
    return `${answer.status} ${answer.statusText}`;
  }
}

/** Asks a question whose buttons say what they do. */
export function confirmed(text, yes, no) {
  if (!text) return Promise.resolve(true);
  return new Promise((resolve) => {
    const dialog = document.createElement('dialog');
    const said = document.createElement('p');
    said.id = 'question';
    said.textContent = text;
    const form = document.createElement('form');
    form.method = 'dialog';
    form.className = 'actions';
    for (const [value, word, style] of [['no', no, ''], ['yes', yes, 'primary']]) {
      const button = document.createElement('button');
      button.value = value;
      button.textContent = word;
      button.className = style;
      form.append(button);
    }
    dialog.append(said, form);
    dialog.setAttribute('aria-labelledby', 'question');
    dialog.addEventListener('close', () => {
      dialog.remove();
      resolve(dialog.returnValue === 'yes');
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** Asks the API. Gives the answer if it is a success; otherwise it says why not, and gives nothing. */
export async function request(method, path, body) {
  try {
    const answer = await fetch(path, { method, ...(body && { headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) }) });
    return answer.ok ? answer : notice(await trouble(answer), true);
  } catch {
    return notice('The master is unreachable.', true);
  }
}

async function act(button) {
  const { action, path, confirm, yes, no, done, follow, next } = button.dataset;
  if (!(await confirmed(confirm, yes, no))) return button.focus();
  button.disabled = true;
  const answer = await request(action, path);
  button.disabled = false;
  if (!answer) return;
  if (follow) return location.assign(follow + (await answer.json()).id);
  if (next) return location.assign(next);
  notice(done ?? 'done');
}

document.addEventListener('click', (event) => {
  const button = event.target.closest('button[data-action]');
  if (button) act(button);
});

/** A chart as a file: its values, or its picture in the colours that it has without the page's styles. */
async function chartFile(button) {
  const { save, rows } = button.dataset;
  if (save === 'csv') return new Blob([rows], { type: 'text/csv' });
  const svg = new XMLSerializer().serializeToString(button.closest('figure').querySelector('svg'));
  if (save === 'svg') return new Blob([svg], { type: 'image/svg+xml' });
  const image = new Image();
  image.src = `data:image/svg+xml,${encodeURIComponent(svg)}`;
  await image.decode();
  const canvas = new OffscreenCanvas(2 * image.width, 2 * image.height);
  canvas.getContext('2d').drawImage(image, 0, 0, canvas.width, canvas.height);
  return canvas.convertToBlob();
}

document.addEventListener('click', async (event) => {
  const button = event.target.closest('button[data-save]');
  if (!button) return;
  const link = document.createElement('a');
  link.href = URL.createObjectURL(await chartFile(button));
  link.download = `quipu-chart.${button.dataset.save}`;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), NOTICE_MS);
});

const toggle = document.getElementById('theme');
if (toggle) {
  const dark = matchMedia('(prefers-color-scheme: dark)');
  const is = () => (document.documentElement.dataset.theme ?? (dark.matches ? 'dark' : 'light')) === 'dark';
  const tell = () => toggle.setAttribute('aria-pressed', String(is()));
  toggle.hidden = false;
  toggle.setAttribute('aria-label', 'Dark colours');
  toggle.title = 'Dark colours';
  tell();
  dark.addEventListener('change', tell);
  toggle.addEventListener('click', () => {
    const theme = is() ? 'light' : 'dark';
    document.documentElement.dataset.theme = theme;
    document.cookie = `quipu_theme=${theme}; path=/; max-age=${COOKIE_S}; samesite=strict`;
    tell();
  });
}

localTimes(document);
