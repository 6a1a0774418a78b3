// Finding and changing many jobs, the pages of administration, and the documents.
import { after, before, test } from 'node:test';
import assert from 'node:assert/strict';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Cluster, waitFor } from './cluster.mjs';
import { Visitor, launch } from './browser.mjs';

let folder, cluster, browser, visitor, page;
const configure = (text) => writeFile(join(folder, 'quipu.toml'), text);
before(async () => {
  folder = await mkdtemp(join(tmpdir(), 'quipu-pages-'));
  await configure('limits.rows_max = 1234567');
  cluster = await Cluster.start({ workers: ['worker-1'], master: ['--config', join(folder, 'quipu.toml')] });
  browser = await launch();
  visitor = await (await Visitor.open(browser, cluster.origin, { timezoneId: 'Asia/Tokyo' })).logIn(cluster.token);
  page = visitor.page;
});
after(async () => {
  await browser?.close();
  await cluster?.stop();
  await rm(folder, { recursive: true, force: true });
});

const submit = async (...args) => (await cluster.cli('submit', ...args)).trim();
const press = (name) => page.getByRole('button', { name, exact: true }).click();
const html = async (path, token) => (await cluster.fetch(path, { token })).text();

test('jobs are found by text, label, kind, namespace and owner, and cancelled together', async () => {
  await submit('eval', '1', '--after', '1h', '--name', 'Morning report', '--label', 'team=red');
  await submit('sweep', 'x', '--over', 'x=1', '--after', '1h', '--name', 'Evening report');
  await submit('eval', '1', '--after', '1h', '--namespace', 'blue');
  const found = async (query, token) => [...(await html(`/jobs?${query}`, token)).matchAll(/data-key="job-(\d+)"/g)].map((match) => match[1]).join();
  for (const [query, ids] of [['q=REP', '2,1'], ['q=red+report', '1'], ['label=team%3Dred', '1'], ['kind=sweep', '2'], ['namespace=blue', '3'], ['state=queued', '']]) {
    assert.equal(await found(query), ids, query);
  }
  assert.equal(await found('namespace=default', await cluster.newToken('blue', 'read', 'blue')), '3', 'a tenant finds its own alone');
  await page.goto('/jobs?q=report');
  await page.getByLabel('All on this page').check();
  await press('Cancel');
  await press('Cancel 2 jobs');
  await page.getByText('2 jobs cancelled').waitFor();
  assert.equal(await found('state=cancelled'), '2,1');

  const [ci, reader] = [await cluster.newToken('nightly', 'submit'), await cluster.newToken('reader', 'read')];
  const body = JSON.stringify({ kind: { eval: { formulas: ['1'] } } });
  const job = await (await cluster.fetch('/v1/jobs', { token: ci, method: 'POST', headers: { 'content-type': 'application/json' }, body })).json();
  for (const [owner, token, ids] of [['nightly', undefined, '4'], ['nightly', ci, '4'], ['nightly', reader, ''], [job.owner, reader, '4'], ['blue', undefined, '']]) {
    assert.equal(await found(`owner=${owner}`, token), ids, owner);
  }
  await page.goto('/jobs/3');
  assert.notEqual(await page.locator('#why').innerText(), '');
});

test('results are a table with types, before the formula; uploads are seen by their namespace', async () => {
  const file = join(folder, 'table.csv');
  await writeFile(file, 'item,qty\n"rope, <b>red</b>",4\nwool,0\n');
  await page.goto(`/jobs/${await submit('map', '8 / qty', file, '--on-error', 'null', '--namespace', 'green', '--wait')}`);
  assert.deepEqual(await page.locator('#results th').allInnerTexts(), ['item\ntext', 'qty\nint', 'result\nint']);
  assert.deepEqual(await page.locator('#results td:not(.num)').allInnerTexts(), ['rope, <b>red</b>', 'wool']);
  assert.equal(await page.locator('h2').first().innerText(), 'Results');
  assert.equal(await page.locator('#attempts').isVisible(), false);
  assert.equal(await page.locator('#head .state').innerText(), 'succeeded, 1 failed');
  assert.match(await html('/admin/uploads'), /green/);
  const tenant = await cluster.newToken('other', 'operate', 'other');
  assert.match(await html('/admin/uploads', tenant), /No entries/);
  for (const name of ['tokens', 'audit', 'config']) assert.equal((await cluster.fetch(`/admin/${name}`, { token: tenant })).status, 403, name);
});

test('a schedule shows local time, and is paused, run and removed', async () => {
  await submit('eval', '1', '--cron', '@yearly', '--tz', 'UTC');
  await page.goto('/schedules');
  assert.match(await page.locator('time').innerText(), /^\d{4}-01-01 09:00:00$/);
  await press('Pause');
  await page.getByRole('button', { name: 'Resume' }).waitFor();
  await page.waitForLoadState();
  await press('Run now');
  await page.locator('#head .state.succeeded').waitFor();
  await page.goto('/schedules');
  await press('Remove');
  await press('Remove schedule');
  await page.getByText('There are no schedules.').waitFor();
});

test('a token is made and revoked, and the audit log has it', async () => {
  await page.goto('/admin/tokens');
  await page.getByLabel('Name', { exact: true }).fill('visitor');
  await press('Create token');
  const token = await page.locator('#issued code', { hasText: 'qp_' }).innerText();
  assert.equal((await cluster.fetch('/v1/jobs', { token })).status, 200);
  await page.reload();
  const row = page.locator('tr', { hasText: 'visitor' });
  await row.getByRole('button').click();
  await press('Revoke token');
  await row.waitFor({ state: 'detached' });
  assert.equal((await cluster.fetch('/v1/jobs', { token })).status, 401);
  await waitFor('the entry', async () => (await html('/admin/audit')).includes('DELETE /v1/tokens/'));
  await page.goto('/admin/audit');
  await page.getByLabel('Filter the rows').fill('delete /v1/tok');
  assert.equal(await page.locator('tbody tr:visible').count(), 1);
});

test('the configuration is the one in force', async () => {
  assert.match(await html('/admin/config'), /1234567/);
  await configure('limits.rows_max = 7654321\nmaster.base_path = "/needs-a-restart"');
  cluster.master.kill('SIGHUP');
  await waitFor('the new value', async () => (await html('/admin/config')).includes('7654321'));
  assert.doesNotMatch(await html('/admin/config'), /needs-a-restart/);
});

test('the documents are searched, and each link and picture leads somewhere', async () => {
  await page.goto('/docs/');
  await page.getByRole('searchbox').fill('secret ROTATION');
  await page.keyboard.press('Enter');
  await page.getByRole('link', { name: 'Clusters: Rotation' }).click();
  assert.equal(await page.locator(':target').innerText(), 'Rotation');
  const files = new Map([['README.html', await html('/docs/README.html')]]);
  for (const [from, text] of files) {
    for (const [, name, anchor] of text.matchAll(/ (?:href|src)="(?![a-z]+:|\/)([^"#]*)#?([^"]*)"/g)) {
      const file = name || from;
      if (!files.has(file)) {
        const answer = await cluster.fetch(`/docs/${file}`);
        assert.equal(answer.status, 200, `${from} to ${file}`);
        files.set(file, await answer.text());
      }
      assert.ok(!anchor || files.get(file).includes(`id="${anchor}"`), `${from} to ${file}#${anchor}`);
    }
  }
  assert.ok(files.size > 30);
  assert.equal((await cluster.fetch('/docs/images/..%2Fimages%2Fjob-dark.png')).status, 404);
});

test('Try runs only what can work, offers functions, and its address carries what is typed', async () => {
  await page.goto('/try');
  assert.ok(await page.locator('#run').isDisabled());
  await page.getByText('Functions', { exact: true }).click();
  await press('floor');
  await page.keyboard.type('x +');
  await page.locator('#verdict .wrong').waitFor();
  await page.locator('#run:disabled').waitFor();
  await page.keyboard.type(' 1');
  await page.getByLabel('x', { exact: true }).fill('41.5');
  await page.waitForURL(/41\.5/);
  const link = page.url();
  await page.goto('/jobs');
  await page.goto(link);
  await page.locator('#verdict .fine').waitFor();
  await press('Evaluate');
  await page.locator('#value', { hasText: '42' }).waitFor();
});

test('nothing went wrong in the browser', () => visitor.close());
