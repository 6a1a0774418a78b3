//! Reads arbitrary bytes as a spreadsheet.

#![no_main]

#[path = "../../shared/dataset/src/read/sheet.rs"]
mod sheet;
#[path = "../../shared/dataset/src/read/sheet_archive.rs"]
mod sheet_archive;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = sheet::sheet_to_csv(std::io::Cursor::new(bytes), None, 16 << 20, &mut vec![0_u8; 1 << 20][..]);
});
