// The list of jobs: one action for all that are ticked.
import { confirmed, notice, request } from './page.js';

const bulk = document.getElementById('bulk');
const all = document.getElementById('all');
const boxes = () => [...document.querySelectorAll('#list .pick')];
const ticked = () => boxes().filter((box) => box.checked);
const jobs = (count) => `${count} ${count === 1 ? 'job' : 'jobs'}`;

function update() {
  const count = ticked().length;
  all.checked = count > 0 && count === boxes().length;
  all.indeterminate = count > 0 && !all.checked;
  for (const button of bulk.querySelectorAll('button')) button.disabled = count === 0;
}

async function change(button) {
  const { change, done, warning } = button.dataset;
  const ids = ticked().map((box) => box.value);
  const what = `${button.textContent} ${jobs(ids.length)}`;
  if (warning && !(await confirmed(`${what}? ${warning}`, what, 'Keep them'))) return;
  const answer = await request('POST', `/v1/jobs:${change}`, { jobs: ids.join() });
  if (!answer) return;
  const { changed, refused = [] } = await answer.json();
  if (change === 'forget' && refused.length === 0) return location.reload();
  notice(`${jobs(changed)} ${done}`);
  if (refused.length > 0) notice(`${jobs(refused.length)} not ${done}: ${refused[0].error.message}`, true);
}

if (bulk) {
  bulk.hidden = false;
  document.addEventListener('change', ({ target }) => {
    if (target === all) for (const box of boxes()) box.checked = all.checked;
    update();
  });
  for (const button of bulk.querySelectorAll('button')) button.addEventListener('click', () => change(button));
  update();
}
