"""Writes the spreadsheets of tests/transcripts/spreadsheets.md into this directory."""

from __future__ import annotations

import zipfile
from dataclasses import dataclass
from pathlib import Path

MAIN = "http://schemas.openxmlformats.org/spreadsheetml/2006/main"
OFFICE = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
PACKAGE = "http://schemas.openxmlformats.org/package/2006/relationships"


@dataclass
class Sheet:
    """A worksheet. A text that begins with = is a formula without a stored value."""

    rows: list[list[str | int | None]]
    name: str = "Data"
    state: str = "visible"
    merged: str = ""
    table_with_totals: str = ""
    kind: str = "worksheet"


def save(name: str, parts: dict[str, str]) -> None:
    with zipfile.ZipFile(Path(__file__).with_name(name), "w") as archive:
        for path, text in parts.items():
            archive.writestr(zipfile.ZipInfo(path), text, zipfile.ZIP_DEFLATED)


def links(targets: list[tuple[str, str]]) -> str:
    items = "".join(
        f'<Relationship Id="r{n}" Type="{OFFICE}/{kind}" Target="{target}"/>'
        for n, (kind, target) in enumerate(targets)
    )
    return f'<Relationships xmlns="{PACKAGE}">{items}</Relationships>'


def cell(reference: str, value: str | int | None) -> str:
    if value is None:
        return ""
    if isinstance(value, int):
        return f'<c r="{reference}"><v>{value}</v></c>'
    if value.startswith("="):
        return f'<c r="{reference}"><f>{value[1:]}</f><v/></c>'
    return f'<c r="{reference}" t="inlineStr"><is><t>{value}</t></is></c>'


def sheet_xml(sheet: Sheet) -> str:
    if sheet.kind == "chartsheet":
        return f'<chartsheet xmlns="{MAIN}"/>'
    rows = ""
    for number, row in enumerate(sheet.rows, 1):
        cells = "".join(cell(f"{chr(65 + n)}{number}", value) for n, value in enumerate(row))
        rows += f'<row r="{number}">{cells}</row>'
    merged = sheet.merged and f'<mergeCells><mergeCell ref="{sheet.merged}"/></mergeCells>'
    return f'<worksheet xmlns="{MAIN}"><sheetData>{rows}</sheetData>{merged}</worksheet>'


def xlsx(name: str, *sheets: Sheet, book: str = "workbook.xml") -> None:
    listed = "".join(
        f'<sheet name="{sheet.name}" sheetId="{n + 1}" state="{sheet.state}" r:id="r{n}"/>'
        for n, sheet in enumerate(sheets)
    )
    targets = [(sheet.kind, f"{sheet.kind}s/sheet{n}.xml") for n, sheet in enumerate(sheets)]
    parts = {
        "_rels/.rels": links([("officeDocument", f"xl/{book}")]),
        f"xl/{book}": f'<workbook xmlns="{MAIN}" xmlns:r="{OFFICE}"><sheets>{listed}</sheets></workbook>',
        f"xl/_rels/{book}.rels": links(targets),
    }
    for n, sheet in enumerate(sheets):
        parts[f"xl/{targets[n][1]}"] = sheet_xml(sheet)
        if sheet.table_with_totals:
            parts[f"xl/worksheets/_rels/sheet{n}.xml.rels"] = links([("table", "../tables/table1.xml")])
            parts["xl/tables/table1.xml"] = (
                f'<table xmlns="{MAIN}" displayName="Sales" ref="{sheet.table_with_totals}" totalsRowCount="1"/>'
            )
    save(name, parts)


def ods(name: str, rows: list[str], manifest: str = "") -> None:
    table = "".join(f"<table:table-row>{row}</table:table-row>" for row in rows)
    content = f'<office:document-content><table:table table:name="Data">{table}</table:table></office:document-content>'
    parts = {
        "mimetype": "application/vnd.oasis.opendocument.spreadsheet",
        "META-INF/manifest.xml": f"<manifest:manifest>{manifest}</manifest:manifest>",
        "content.xml": content,
    }
    save(name, parts)


def ods_text(text: str, more: str = "") -> str:
    return f'<table:table-cell office:value-type="string"{more}><text:p>{text}</text:p></table:table-cell>'


def main() -> None:
    sales: list[list[str | int | None]] = [["region", "qty"], ["north", 1], ["south", 2]]
    xlsx("merged.xlsx", Sheet([["region", "qty"], ["north", 1], [None, 2], ["south", 4]], merged="A2:A3"))
    xlsx("merged-number.xlsx", Sheet([["item", "fee"], ["a", 5], ["b", None]], merged="B2:B3"))
    xlsx(
        "later.xlsx",
        Sheet([["qty"], [1]], "Old", "hidden"),
        Sheet([], "Chart", kind="chartsheet"),
        Sheet([], "Empty"),
        Sheet([["qty"], [100]]),
    )
    xlsx("cover.xlsx", Sheet([["Read me"], ["Sales by region"]], "Notes"), Sheet(sales))
    xlsx("codes.xlsx", Sheet([["code", "v", "n"], ["1.10", 1, "12"], ["1.1", 2, "3"], ["2E5", 4, "5"]]))
    xlsx("formulas.xlsx", Sheet([["p", "q", "t"], [2, 3, "=A2*B2"], [4, 5, 20]]))
    xlsx("title.xlsx", Sheet([["Sales 2025"], [], *sales], merged="A1:B1"), book="book.xml")
    xlsx("totals.xlsx", Sheet([*sales, ["All", 3]], table_with_totals="A1:B4"))
    time = '<table:table-cell office:value-type="time" office:time-value="PT10H10M10S"/>'
    rows = [
        ods_text("region") + ods_text("at"),
        ods_text("north", ' table:number-rows-spanned="2"') + time,
        "<table:covered-table-cell/>" + time,
        ods_text("south") + '<table:table-cell table:formula="of:=[.B2]"/>',
    ]
    ods("merged.ods", rows)
    ods("password.ods", [], "<manifest:file-entry><manifest:encryption-data/></manifest:file-entry>")
    save("binary.xlsb", {"xl/workbook.bin": ""})


if __name__ == "__main__":
    main()
