"""Attacks by way of lookups, groups, functions, workbooks, datasets and pages."""

import base64
import itertools
import json

import bombs
from attacks import at_once, attack, expect, statuses, sweep
from wire import Client, connect, head, until

TOKENS = itertools.count()


def beside(**asked):
    """What the bystander evaluates during an attack."""

    def note(run):
        run.asked = asked
        return run

    return note


def fresh_token(on):
    """Expensive requests leave their token in debt, which the next attack must not find."""
    return on.cluster.new_token(f"hostile{next(TOKENS)}", "submit", "hostile")


def repeat(on, connections, ask):
    """Asks again and again on so many connections; `ask` gets a client and a number that no other request has."""
    numbers, token = itertools.count(), fresh_token(on)
    on.begin()

    def run(_):
        client = Client(on.address, token)
        return [ask(client, next(numbers))[0] for _ in until(on.end)]

    return statuses(sum(at_once(connections, run), []))


def states(on, jobs):
    """`failed job_memory x 2, running x 1`, when the attack's time is over."""
    on.rest()
    # The master closes a connection that is idle for long.
    on.tenant.close()
    views = [on.tenant.ask("GET", f"/v1/jobs/{job}")[1] for job in jobs]
    return statuses([f"{view.get('state')} {(view.get('error') or {}).get('code', '')}".strip() for view in views])


def upload(on, table):
    status, taken = on.tenant.ask("PUT", "/v1/uploads", table)
    expect(status in (200, 201), f"an upload is refused: {status} {taken}")
    return taken


def schema(form, **columns):
    return {"format": form, "delimiter": 44, "columns": [{"name": name, "variable": name, "ty": ty} for name, ty in columns.items()]}


def looking_up(on, form, table):
    """An endless job with a lookup of the columns `k` and `a`."""
    path = on.cluster.folder / f"lookup.{form}"
    path.write_bytes(table)
    options = ["--over", "x=1000000:1000000000000:1", "--lookup", f"l={path}:k=x", "--reduce", "count"]
    return on.cluster.run("submit", "sweep", 'len(coalesce(l.a, ""))', *options, token=on.token).split()[-1]


@attack("tenant", "lookups of 60 kB with 210 MB of texts each, in 6 jobs")
def lookups(on):
    return states(on, [looking_up(on, "parquet", bombs.keyed_texts(7_000 + number, 30_000)) for number in range(6)])


@attack("tenant", "lookups with files of 60 MB in 4 jobs, and of 240 MB in one", is_short=False)
def lookup_files(on):
    def table(rows):
        return b"k,a\n" + b"".join(b"%d,%s\n" % (key, b"x" * 10_000) for key in range(rows))

    jobs = [looking_up(on, "csv", table(rows)) for rows in (6_000, 6_001, 6_002, 6_003, 24_000)]
    on.begin()
    return states(on, jobs)


@attack("tenant", "endless jobs by group: one with ever more groups, one whose groups nearly fill its memory")
def groups(on):
    return states(on, [on.submit(sweep("x * 0.5", reductions=("sum",), by=[key])) for key in ("x", "x % 3000000")])


@attack("tenant", "an endless job with few groups in each shard, and ever new ones, for a minute", is_short=False)
def group_trickle(on):
    on.end += 52
    return states(on, [on.submit(sweep("x * 0.5", reductions=("sum",), by=["x / 400"]))])


@attack("tenant", "results of groups over the quota of their namespace")
def group_quota(on):
    kept, ended = Client(on.address, on.kept_token), []
    for _ in range(2):
        _, job = kept.ask("POST", "/v1/jobs", sweep("x", rows=5_000, by=["x"], format="ndjson"))
        kept.ask("GET", f"/v1/jobs/{job['id']}/results", is_json=False)
        ended.append((kept.ask("GET", f"/v1/jobs/{job['id']}")[1].get("error") or {}).get("code"))
    expect(ended == [None, "namespace_storage"], f"two results of 100 kB in a quota of 150 kB: {ended}")
    return "one of two"


def wide_groups(rows):
    """Few groups, whose result has 2 kB for each."""
    counts = [{"reduction": "count", "name": f"c{number}_" + "n" * 56} for number in range(30)]
    return sweep("x", rows=rows, reductions=(), by=["x"], aggregates=counts, format="ndjson")


@attack("tenant", "30 jobs with few groups and a result of 50 MB each", is_short=False)
def group_results(on):
    return states(on, [on.submit(wide_groups(24_000)) for _ in range(30)])


@attack("tenant", "one such result, asked for and not read on 40 connections, and its page on 8", is_short=False)
def group_readers(on):
    job = on.submit(wide_groups(24_000))
    expect(on.settled(job)["state"] == "succeeded", "it has no result")
    opened = [connect(on.address) for _ in range(40)]
    for stream in opened:
        stream.sendall(head("GET", f"/v1/jobs/{job}/results", on.token))
    found = repeat(on, 8, lambda client, _: client.ask("GET", f"/ui/jobs/{job}/results", is_json=False))
    for stream in opened:
        stream.close()
    return found


@attack("tenant", "exact quantiles, of one column and of many groups, pass after pass")
def quantiles(on):
    exact = [{"quantile_by": {"p": number / 33, "exact": True}} for number in range(1, 33)]
    formula = "math::sin(x * 1.0)"
    specs = [sweep(formula, rows=3_000_000, reductions=exact), sweep(formula, rows=10**8, reductions=exact[:2], by=["x % 100"])]
    return states(on, [on.submit(spec) for spec in specs * 2])


def module(name, number, functions=1, branches=0):
    """The definition of `name(int) -> int`, whose module takes the longer to compile the more branches it has."""

    def sized(content):
        return bombs.varint(len(content)) + content

    # if (a) { b = a / b }
    branch = b"\x20\x00\x50\x04\x40\x20\x00\x20\x01\x7f\x21\x01\x0b"
    own = b"\x42" + bombs.varint(number % 2**20 + 2**21) + b"\x1a"
    body = sized(b"\x01\x01\x7e" + own + branch * branches + b"\x20\x01\x0b")
    count = bombs.varint(functions)
    sections = {1: b"\x01\x60\x01\x7e\x01\x7e", 3: count + bytes(functions), 7: b"\x01\x01f\0\0", 10: count + body * functions}
    wasm = b"\0asm\x01\0\0\0" + b"".join(bytes([kind]) + sized(content) for kind, content in sections.items())
    return f"{name}(int) -> int = wasm {base64.b64encode(wasm).decode()}"


@attack("tenant", "ever new modules that are slow to compile, evaluated at once and in jobs; the bystander has a module too")
@beside(formula='f(a) + len(str::to_uppercase("a"))', symbols={"definitions": [module("f", 0)]})
def modules(on):
    # The short form must not leave the compiler busy for the attacks after it.
    branches = 9_000 if on.seconds > 1 else 500

    def ask(client, number):
        symbols = {"definitions": [module("f", number, 2, branches)]}
        if number < 4:
            return client.ask("POST", "/v1/jobs", sweep("f(x)", rows=10, symbols=symbols))
        return client.ask("POST", "/v1/eval", {"formula": "f(1)", "symbols": symbols})

    return repeat(on, 4, ask)


@attack("operator of a namespace", "a function of 330 kB, which each job of a batch calls; then as many functions as there may be")
def library(on):
    status, answer = on.owner.ask("POST", "/v1/library", {"definitions": [module("f", 0, 1_900, 9)]})
    expect(status == 200, f"the function is refused: {status} {answer}")
    spec = {"kind": {"eval": {"formulas": ["f(1)"]}}, "queue": {"not_before_ms": 4_102_444_800_000}}
    batch = (json.dumps({"spec": spec}) + "\n") * (2_000 if on.seconds > 1 else 10)
    client = Client(on.address, on.token, timeout=120)
    _, lines = client.ask("POST", "/v1/jobs:batch", batch, {"Content-Type": "application/x-ndjson"}, is_json=False)
    on.cluster.run("job", "cancel", "all", token=on.token, is_allowed_to_fail=True)
    on.owner.ask("DELETE", "/v1/library/f")
    names = ("".join(letters) for letters in itertools.product("ABCDEFGHIJKLMOPQRSTUVWXYZ", repeat=3))
    status, answer = on.owner.ask("POST", "/v1/library", {"definitions": [f"{name}()=1" for name in itertools.islice(names, 9_000)]})
    expect(answer.get("code") == "too_many_functions", f"9,000 of 10,000 functions: {status} {answer.get('detail')}")
    return f"{bytes(lines).count(b'body_memory')} jobs refused"


@attack("tenant", "workbooks of 2,000 cells in 60 passes, checked and run on 8 connections; the bystander's formula has a text", is_short=False)
@beside(formula='str::to_uppercase("a")')
def workbooks(on):
    lines = ["input.paths = 'a.csv'", "vars.r60 = 1", *(f"reduce.r{at} = 'max(x + r{at + 1})'" for at in range(60))]
    lines += [f"set.c{at} = 'x * {at} + r0'" for at in range(2_000)]
    body = json.dumps({"workbook": "\n".join(lines), "files": {"a.csv": "x\n1\n"}})


    def ask(client, number):
        if number % 4:
            return client.ask("POST", "/v1/workbooks:check", body, is_json=False)
        with connect(on.address, 60) as stream:
            extra = f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
            stream.sendall(head("POST", "/v1/workbooks:run", client.token, extra) + body.encode())
            return [int(stream.recv(12)[9:12] or 0)]

    return repeat(on, 8, ask)


@attack("tenant", "tables of 50,000 files: each the whole of one upload, and each a row of it")
def datasets(on):
    count = 50_000 if on.seconds > 1 else 2_000
    digest = upload(on, b"a\n1\n" * count)["digest"]

    def spec(places):
        parts = [{"name": f"{at}.csv", "place": {"uploaded": {"offset": at, "bytes": length}}} for at, length in places]
        source = {"dataset": {"parts": parts, "upload": digest}}
        kind = {"map": {"formula": "a", "name": "y", "schema": schema("csv", a="int"), "input": source}}
        return {"kind": kind, "reductions": ["count"]}

    status, answer = on.tenant.ask("POST", "/v1/jobs", spec([(0, 4 * count)] * count))
    expect("follow each other" in answer.get("detail", ""), f"the same bytes {count} times: {status} {answer.get('detail')}")
    rows = json.dumps(spec((4 * row, 4) for row in range(count)))
    return states(on, [on.submit(rows) for _ in range(4)])


@attack("tenant", "the chart of 5,000 rows in 6 lines, on 32 connections")
def charts(on):
    more = {f"s{number}": f"math::sin(x * {number}.5)" for number in range(6)}
    job = on.submit(sweep("", rows=5_000, reductions=(), format="csv", set=more))
    on.settled(job)
    path = f"/ui/jobs/{job}/results"
    expect(b"<svg" in on.tenant.ask("GET", path, is_json=False)[1], "there is no chart")
    return repeat(on, 32, lambda client, _: client.ask("GET", path, is_json=False))


@attack("tenant", "searches of the documents for the most frequent letters, on 32 connections")
def searches(on):
    return repeat(on, 32, lambda client, _: client.ask("GET", "/docs/?q=e+t+a+o+i+n+s+r", is_json=False))


@attack("operator of a namespace", "a backup, which has the data of all; functions and workbooks of another namespace")
def other_features(on):
    book = {"workbook": "input.paths = 'a.csv'\nset.y = 'x'", "files": {"a.csv": "x\n1\n"}, "namespace": "bystander"}
    for method, path, body in (
        ("POST", "/v1/backup", None),
        ("GET", "/v1/library?namespace=bystander", None),
        ("POST", "/v1/library", {"definitions": ["f() = 1"], "namespace": "bystander"}),
        ("DELETE", "/v1/library/f?namespace=bystander", None),
        ("POST", "/v1/workbooks:run", book),
    ):
        status, _ = on.owner.ask(method, path, body, is_json=False)
        expect(status == 403, f"{method} {path}: {status}")
    table = b"k,a\n1,secret\n"
    _, taken = Client(on.address, on.victim_token, source=None).ask("PUT", "/v1/uploads", table)
    described = {"schema": schema("csv", k="int", a="string"), "digest": taken["digest"], "bytes": len(table)}
    for place in ({}, {"path": "/etc/passwd"}):
        lookup = {"table": described | place, "join": {"keys": [{"column": "k", "on": "x"}]}}
        status, answer = on.tenant.ask("POST", "/v1/jobs", sweep("l.a", rows=2, reductions=(), lookups={"l": lookup}))
        expect(answer.get("code") in ("unknown_upload", "shared_paths_off"), f"another's table as a lookup: {status} {answer}")
    return "nothing"
