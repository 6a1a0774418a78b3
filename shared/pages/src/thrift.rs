//! Reads page headers, and checks Parquet's other Thrift structures before the `parquet` crate decodes them. That crate
//! trusts the nesting depths and the lengths that they declare, when it recurses and allocates.

use super::layout::PageLayout;
use super::{PAGE_BYTES_MAX, SCHEMA_DEPTH_MAX, SCHEMA_NODES_MAX};

/// Maximum nesting depth of a Thrift structure.
const DEPTH_MAX: usize = 64;

// The types of Thrift's compact protocol.
const TRUE: u8 = 1;
const FALSE: u8 = 2;
pub(super) const I16: u8 = 4;
pub(super) const I32: u8 = 5;
pub(super) const I64: u8 = 6;
pub(super) const BINARY: u8 = 8;
pub(super) const LIST: u8 = 9;
pub(super) const STRUCT: u8 = 12;

/// The reason why a Thrift structure is rejected. Truncation has its own variant, because the caller may retry with
/// more bytes.
#[derive(Debug, PartialEq, Eq)]
pub enum ThriftError {
    /// The bytes end within the structure.
    Short,
    /// The structure is not valid.
    Bad(String),
}

#[cold]
fn bad(text: &str) -> ThriftError {
    ThriftError::Bad(text.to_string())
}

/// The header of a page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PageHeader {
    /// The page type: 0 and 3 are data, 2 is a dictionary, and 1 is an index.
    pub(super) kind: i64,
    /// The size of the page's body after decompression, in bytes.
    pub(super) uncompressed: i64,
    /// The size of the page's body as stored in the file, in bytes.
    pub(super) compressed: i64,
    /// The number of values, including nulls.
    pub(super) values: i64,
    /// Whether the page holds dictionary indexes instead of values.
    pub(super) has_indexes: bool,
    /// Whether this is a version 1 data page with plain values and run-length encoded definition levels.
    pub(super) is_plain: bool,
    /// `None` if a field that only decoding needs is missing or invalid.
    pub(super) layout: Option<PageLayout>,
    /// The CRC-32 of the page's body.
    pub(super) checksum: Option<u32>,
    /// Bytes of the header itself.
    pub(super) header_len: usize,
}

impl PageHeader {
    /// Returns whether the page holds rows.
    pub(super) fn is_data(&self) -> bool {
        matches!(self.kind, 0 | 3)
    }

    /// Reads a page's header from the start of `bytes`.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, ThriftError> {
        let mut input = ThriftInput::new(bytes);
        let mut page = Self { kind: -1, ..Self::default() };
        let (mut uncompressed, mut compressed) = (None, None);
        // The integers and the boolean of the type-specific headers, which are fields 5 to 8 in the order of the types.
        let mut details = [([-1; 7], None); 4];
        input.fields(0, |input, id, ty| {
            match (id, ty) {
                (1, 4..=6) => page.kind = input.integer()?,
                (2, 4..=6) => uncompressed = Some(input.integer()?),
                (3, 4..=6) => compressed = Some(input.integer()?),
                (4, 4..=6) => page.checksum = Some(input.integer()? as u32),
                (header @ (5 | 7 | 8), 12) => input.fields(1, |input, id, ty| {
                    let (numbers, flag) = &mut details[header as usize - 5];
                    match (header, id, ty) {
                        (7, 3, 1 | 2) | (8, 7, 1 | 2) => *flag = Some(ty == 1),
                        (7, 3, _) | (8, 7, _) => return Err(bad("a flag of a page is not a boolean")),
                        (_, 1..=6, 4..=6) => numbers[id as usize] = input.integer()?,
                        _ => input.skip(ty, 2)?,
                    }
                    Ok(())
                })?,
                _ => input.skip(ty, 1)?,
            }
            Ok(())
        })?;
        let own = usize::try_from(page.kind).ok().and_then(|kind| details.get(kind));
        let (numbers, flag) = own.ok_or_else(|| bad("a page is of no known kind"))?;
        (page.uncompressed, page.compressed) = (uncompressed.unwrap_or(0), compressed.unwrap_or(0));
        page.layout = compressed.and(uncompressed).and_then(|len| PageLayout::new(page.kind, numbers, *flag, len));
        // The headers of data pages of both versions and of dictionaries all begin with the number of values.
        page.values = numbers[1];
        // The encodings are PLAIN = 0, PLAIN_DICTIONARY = 2, RLE = 3 and RLE_DICTIONARY = 8.
        page.has_indexes = matches!((page.kind, numbers[2], numbers[4]), (0, 2 | 8, _) | (3, _, 2 | 8));
        page.is_plain = (page.kind, numbers[2], numbers[3]) == (0, 0, 3);
        page.header_len = bytes.len() - input.rest.len();
        let limit = i64::try_from(PAGE_BYTES_MAX).unwrap_or(i64::MAX);
        let fits = |bytes: i64| (0..=limit).contains(&bytes);
        if !fits(page.compressed) || !fits(page.uncompressed) {
            return Err(ThriftError::Bad(format!("a page has {} bytes, over {limit}", page.uncompressed)));
        }
        if page.kind != 1 && !(0..=i64::from(i32::MAX)).contains(&page.values) {
            return Err(bad("a page does not say how many values it has"));
        }
        Ok(page)
    }
}

/// Checks that a Thrift structure ends within `bytes`. This also ensures that no list in it declares more elements than
/// there are bytes.
pub fn check_structure(bytes: &[u8]) -> Result<(), ThriftError> {
    ThriftInput::new(bytes).skip(12, 0)
}

/// Checks that a footer lies within `bytes`, and that its schema does not nest too deeply.
pub fn check_footer(bytes: &[u8]) -> Result<(), ThriftError> {
    let mut input = ThriftInput::new(bytes);
    let mut children = Vec::new();
    input.fields(0, |input, id, ty| match (id, ty) {
        (2, 9) => {
            let (count, element) = input.list()?;
            if element != 12 || count > SCHEMA_NODES_MAX {
                return Err(ThriftError::Bad(format!("the schema has {count} nodes, over {SCHEMA_NODES_MAX}")));
            }
            for _ in 0..count {
                let mut own = 0;
                input.fields(1, |input, id, ty| match (id, ty) {
                    (5, 4..=6) => input.integer().map(|count| own = count),
                    _ => input.skip(ty, 2),
                })?;
                children.push(own);
            }
            Ok(())
        }
        _ => input.skip(ty, 1),
    })?;
    check_tree(&children)
}

/// Returns the start of a footer, up to the end of its schema.
pub(super) fn schema_prefix(footer: &[u8]) -> Option<&[u8]> {
    let mut input = ThriftInput::new(footer);
    // Field 1 is the format's version, an int, and field 2 is the schema, a list.
    for head in [0x15, 0x19] {
        input.byte().ok().filter(|own| *own == head)?;
        input.skip(head & 0x0f, 1).ok()?;
    }
    footer.get(..footer.len() - input.rest.len())
}

/// Returns a copy of the footer without the non-standard list that Dremio writes as field 15 of each column's metadata.
/// The Parquet format has since assigned field 15 to the Bloom filter's length. Returns `None` if the footer has no
/// list in that field.
pub(super) fn without_foreign_fields(footer: &[u8]) -> Option<Vec<u8>> {
    let (mut input, mut kept, mut copied) = (ThriftInput::new(footer), Vec::new(), 0);
    // Descend through the row groups and their columns to each column's metadata.
    let walked = input.descend(&[4, 1, 3], &mut |input, id, ty| {
        let head = footer.len() - input.rest.len() - 1;
        input.skip(ty, 1)?;
        if (id, ty) == (15, 9) && footer[head] & 0x0f == ty && input.rest.first() == Some(&0) {
            kept.extend_from_slice(&footer[copied..head]);
            copied = footer.len() - input.rest.len();
        }
        Ok(())
    });
    kept.extend_from_slice(&footer[copied..]);
    (walked.is_ok() && copied > 0).then_some(kept)
}

/// Checks that the schema is one complete tree and is not too deep. `children` holds each node's number of children, in
/// depth-first order.
fn check_tree(children: &[i64]) -> Result<(), ThriftError> {
    // For each node on the path from the root, the number of its children that have not been visited yet.
    let mut open: Vec<i64> = Vec::new();
    for (at, count) in children.iter().enumerate() {
        if at > 0 && open.is_empty() {
            return Err(bad("the schema has two roots"));
        }
        if !(0..children.len() as i64).contains(count) {
            return Err(bad("a node of the schema has more children than there are nodes"));
        }
        if let Some(missing) = open.last_mut() {
            *missing -= 1;
        }
        open.push(*count);
        if open.len() > SCHEMA_DEPTH_MAX + 1 {
            return Err(ThriftError::Bad(format!("columns nest deeper than {SCHEMA_DEPTH_MAX} levels")));
        }
        while open.last() == Some(&0) {
            open.pop();
        }
    }
    if open.is_empty() { Ok(()) } else { Err(bad("the schema misses nodes")) }
}

/// A reader of Thrift's compact protocol. [`Self::fields`] visits the fields of any structure. Asking for each expected
/// [`Self::field`] in turn is faster, but accepts only known fields in ascending order.
pub(super) struct ThriftInput<'a> {
    pub(super) rest: &'a [u8],
    /// The id of the last field that [`Self::field`] has read from the current structure.
    id: u8,
}

type FieldReader<'f, 'a> = &'f mut dyn FnMut(&mut ThriftInput<'a>, i64, u8) -> Result<(), ThriftError>;

impl<'a> ThriftInput<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self::after_field(0, bytes)
    }

    /// Creates a reader of the `rest` of a structure, which follows the field `id`.
    pub(super) fn after_field(id: u8, rest: &'a [u8]) -> Self {
        Self { rest, id }
    }

    #[inline(always)]
    fn byte(&mut self) -> Result<u8, ThriftError> {
        self.rest.split_off_first().copied().ok_or(ThriftError::Short)
    }

    #[inline(always)]
    fn varint(&mut self) -> Result<u64, ThriftError> {
        // Most numbers are short.
        let (value, rest) = match self.rest {
            [low @ ..0x80, rest @ ..] => (u64::from(*low), rest),
            [low, high @ ..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
            bytes => long_varint(bytes)?,
        };
        self.rest = rest;
        Ok(value)
    }

    /// Reads a zigzag-encoded integer.
    #[inline(always)]
    pub(super) fn integer(&mut self) -> Result<i64, ThriftError> {
        let value = self.varint()?;
        Ok((value >> 1) as i64 ^ -((value & 1) as i64))
    }

    #[inline(always)]
    pub(super) fn binary(&mut self) -> Result<&'a [u8], ThriftError> {
        let len = usize::try_from(self.varint()?).unwrap_or(usize::MAX);
        self.rest.split_off(..len).ok_or(ThriftError::Short)
    }

    fn advance(&mut self, len: usize) -> Result<(), ThriftError> {
        self.rest.split_off(..len).map(drop).ok_or(ThriftError::Short)
    }

    /// Reads the next field if it has this id and type. Callers may ignore the result for an optional field, because an
    /// invalid value discards the remaining bytes, so that the enclosing structure has no end.
    #[inline(always)]
    pub(super) fn field<T>(&mut self, id: u8, ty: u8, value: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        self.rest = self.rest.strip_prefix(&[(id - self.id) << 4 | ty])?;
        let value = value(self);
        if value.is_none() {
            self.rest = &[];
        }
        self.id = id;
        value
    }

    #[inline(always)]
    pub(super) fn integer_field(&mut self, id: u8, ty: u8) -> Option<i64> {
        self.field(
            id,
            ty,
            #[inline(always)]
            |input| input.integer().ok(),
        )
    }

    pub(super) fn skip_integers<const N: usize>(&mut self, fields: [(u8, u8); N]) {
        for (id, ty) in fields {
            self.integer_field(id, ty);
        }
    }

    pub(super) fn flag_field(&mut self, id: u8) -> Option<bool> {
        self.field(id, TRUE, |_| Some(true)).or_else(|| self.field(id, FALSE, |_| Some(false)))
    }

    pub(super) fn list_field<T>(
        &mut self,
        id: u8,
        ty: u8,
        mut element: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<()> {
        self.field(id, LIST, |input| {
            let (count, _) = input.list().ok().filter(|(_, own)| *own == ty)?;
            (0..count).try_for_each(|_| element(input).map(drop))
        })
    }

    /// Reads a structure, and fails if `read` leaves any of its fields.
    pub(super) fn structure<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        self.id = 0;
        let value = read(self)?;
        self.rest = self.rest.strip_prefix(&[0])?;
        Some(value)
    }

    /// Calls `field` with the id and type of each field of a structure. `field` must consume the value.
    fn fields(
        &mut self,
        depth: usize,
        mut field: impl FnMut(&mut Self, i64, u8) -> Result<(), ThriftError>,
    ) -> Result<(), ThriftError> {
        if depth > DEPTH_MAX {
            return Err(bad("structures nest too deep"));
        }
        let mut id = 0_i64;
        loop {
            let head = self.byte()?;
            if head == 0 {
                return Ok(());
            }
            id = match head >> 4 {
                0 => self.integer()?,
                delta => id.wrapping_add(i64::from(delta)),
            };
            field(self, id, head & 0x0f)?;
        }
    }

    /// Follows the field ids in `path` through nested Thrift structs and lists of structs. Calls `field` for every
    /// field of each struct at the end of the path, as [`Self::fields`] does.
    fn descend(&mut self, path: &[i64], field: FieldReader<'_, 'a>) -> Result<(), ThriftError> {
        let Some((wanted, rest)) = path.split_first() else { return self.fields(0, field) };
        self.fields(0, |input, id, ty| match ty {
            12 if id == *wanted => input.descend(rest, field),
            9 if id == *wanted => (0..input.list()?.0).try_for_each(|_| input.descend(rest, field)),
            _ => input.skip(ty, 1),
        })
    }

    /// Reads a list's header. Returns the count and type of its elements, each of which takes at least one byte.
    #[inline(always)]
    fn list(&mut self) -> Result<(usize, u8), ThriftError> {
        let head = self.byte()?;
        let count = match head >> 4 {
            15 => self.varint()?,
            count => u64::from(count),
        };
        if count > self.rest.len() as u64 {
            return Err(ThriftError::Short);
        }
        Ok((count as usize, head & 0x0f))
    }

    // Inlined into the loops over fields and elements, most of which are numbers.
    #[inline(always)]
    fn skip(&mut self, ty: u8, depth: usize) -> Result<(), ThriftError> {
        match ty {
            // A boolean field has no value bytes to skip: its type code is 1 for true and 2 for false.
            1 | 2 => Ok(()),
            3 => self.advance(1),
            4..=6 => self.varint().map(|_| ()),
            7 => self.advance(8),
            8 => self.binary().map(drop),
            13 => self.advance(16),
            _ => self.skip_container(ty, depth),
        }
    }

    fn skip_container(&mut self, ty: u8, depth: usize) -> Result<(), ThriftError> {
        match ty {
            9 | 10 => {
                let (count, element) = self.list()?;
                for _ in 0..count {
                    self.skip_element(element, depth + 1)?;
                }
                Ok(())
            }
            11 => {
                let count = self.varint()?;
                if count == 0 {
                    return Ok(());
                }
                let types = self.byte()?;
                if count > self.rest.len() as u64 {
                    return Err(ThriftError::Short);
                }
                for _ in 0..count {
                    self.skip_element(types >> 4, depth + 1)?;
                    self.skip_element(types & 0x0f, depth + 1)?;
                }
                Ok(())
            }
            12 => self.fields(depth + 1, |input, _, ty| input.skip(ty, depth + 1)),
            _ => Err(bad("a field is of no known type")),
        }
    }

    /// Skips an element of a list or map. A boolean element takes one byte, whereas a boolean struct field takes none.
    fn skip_element(&mut self, ty: u8, depth: usize) -> Result<(), ThriftError> {
        if depth > DEPTH_MAX {
            return Err(bad("structures nest too deep"));
        }
        if matches!(ty, 1 | 2) { self.advance(1) } else { self.skip(ty, depth) }
    }
}

/// Returns the varint at the start of `bytes`, and the bytes after it.
#[inline(never)]
fn long_varint(mut bytes: &[u8]) -> Result<(u64, &[u8]), ThriftError> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = bytes.split_off_first().ok_or(ThriftError::Short)?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok((value, bytes));
        }
    }
    Err(bad("a number has too many bytes"))
}

#[cfg(test)]
mod tests {
    use super::{ThriftError, check_footer, check_tree};

    #[test]
    fn malformed_or_too_deep_schema_tree_is_refused() {
        assert_eq!(check_tree(&[2, 0, 1, 0]), Ok(()));
        assert_eq!(check_tree(&[0]), Ok(()));
        assert!(check_tree(&[2, 0]).is_err());
        assert!(check_tree(&[1, 0, 0]).is_err());
        assert!(check_tree(&[1, i64::from(i32::MAX)]).is_err());
        assert!(check_tree(&[1, -1]).is_err());
        let chain = |depth: usize| [vec![1; depth], vec![0]].concat();
        assert_eq!(check_tree(&chain(32)), Ok(()));
        assert!(matches!(check_tree(&chain(33)), Err(ThriftError::Bad(text)) if text.contains("32")));
    }

    #[test]
    fn footer_with_excessive_nesting_or_list_length_is_refused() {
        // Lists of lists of lists.
        assert!(matches!(check_footer(&[0x19; 100_000]), Err(ThriftError::Bad(_))));
        // Structures within structures.
        assert!(matches!(check_footer(&[0x1c; 100_000]), Err(ThriftError::Bad(_))));
        // A list of billions of elements in four bytes.
        assert_eq!(check_footer(&[0x19, 0xfc, 0xff, 0xff, 0xff, 0xff, 0x0f]), Err(ThriftError::Short));
        assert_eq!(check_footer(&[]), Err(ThriftError::Short));
        assert_eq!(check_footer(&[0]), Ok(()));
    }
}
