// The pages of administration: rows narrowed as one types, and new tokens.
import { request } from './page.js';

const DAY_MS = 86_400_000;

const narrow = document.getElementById('narrow');
if (narrow) narrow.hidden = false;
narrow?.addEventListener('input', () => {
  const wanted = narrow.value.toLowerCase();
  for (const row of document.querySelectorAll('tbody tr')) row.hidden = !row.textContent.toLowerCase().includes(wanted);
});

document.getElementById('new-token')?.addEventListener('submit', async (event) => {
  event.preventDefault();
  const { name, role, namespace, days } = Object.fromEntries(new FormData(event.target));
  const answer = await request('POST', '/v1/tokens', { name, role, namespace: namespace || null, expires_in_ms: days ? days * DAY_MS : null });
  if (!answer) return;
  const issued = document.getElementById('issued');
  issued.querySelector('code').textContent = (await answer.json()).secret;
  issued.hidden = false;
  issued.focus();
  event.target.reset();
});
