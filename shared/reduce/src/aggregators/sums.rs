//! Aggregators for counts, and for the statistics that are derived from exact sums of values and of their products.
//! Each result is rounded only once.

use super::dyadic::{Dyadic, ExactSum, ProductSum, term};
use super::float_products::{read_column, read_products};
use super::totals::{FLOAT_TERM_BITS, Needs, TotalsLayout};
use super::{AggregateResult, AggregateRows, Aggregator, Numeric};
use crate::ReduceError;
use crate::decimals::DecimalSums;
use crate::encoding::{absorb_count, put, put_count, take, take_count};
use crate::wide;
use quipu_spec::decimal::{DIGITS_MAX, Decimal};
use quipu_spec::job::{Reduction, Scalar};

#[derive(Clone, Debug)]
pub(super) struct CountAggregator;

impl Aggregator for CountAggregator {
    type State = u64;
    const NEEDS: Option<Needs> = Some(Needs::Count);

    #[inline(always)]
    fn add_totals(&self, count: &mut u64, _: TotalsLayout, totals: &[i64]) {
        *count += totals[0].cast_unsigned();
    }

    #[inline(always)]
    fn add(&self, count: &mut u64, _: &AggregateRows<'_>, _: usize) {
        *count += 1;
    }

    fn write(&self, count: &u64, out: &mut Vec<u8>) {
        put_count(out, *count);
    }

    fn absorb(&self, count: &mut u64, bytes: &mut &[u8]) -> Option<()> {
        absorb_count(count, bytes)
    }

    fn short_result(&self, count: &u64, _: &Reduction) -> Option<(i64, u8)> {
        Some((count.cast_signed(), 0))
    }

    fn result(&self, count: &u64, _: &Reduction) -> Result<AggregateResult, ReduceError> {
        Ok(AggregateResult::Scalar(Scalar::Int(count.cast_signed())))
    }
}

/// The aggregator of `sum`, `mean`, `any` and `all`.
#[derive(Clone, Debug)]
pub(super) struct SumAggregator {
    pub(super) floats: bool,
}

impl Aggregator for SumAggregator {
    type State = (u64, ExactSum);
    const NEEDS: Option<Needs> = Some(Needs::Sum);

    #[inline(always)]
    fn add_totals(&self, (count, sum): &mut Self::State, layout: TotalsLayout, totals: &[i64]) {
        *count += totals[0].cast_unsigned();
        match layout {
            TotalsLayout::Floats { exponent } => {
                sum.add_any((i128::from(totals[1]) << FLOAT_TERM_BITS) + i128::from(totals[2]), exponent);
            }
            _ => sum.add(Numeric::Int(totals[1])),
        }
    }

    #[inline(always)]
    fn add(&self, (count, sum): &mut Self::State, rows: &AggregateRows<'_>, row: usize) {
        *count += 1;
        sum.add(Numeric::at(rows.values, row));
    }

    #[inline(always)]
    fn add_quickly(&self, (count, sum): &mut Self::State, x: Numeric) -> bool {
        let is_added = sum.add_quickly(x);
        *count += u64::from(is_added);
        is_added
    }

    #[inline(always)]
    fn clear((count, sum): &mut Self::State) {
        *count = 0;
        sum.clear();
    }

    fn write(&self, (count, sum): &Self::State, out: &mut Vec<u8>) {
        put_count(out, *count);
        sum.write(out);
    }

    fn absorb(&self, (count, sum): &mut Self::State, bytes: &mut &[u8]) -> Option<()> {
        absorb_count(count, bytes)?;
        sum.absorb(bytes)
    }

    fn short_result(&self, (_, sum): &Self::State, reduction: &Reduction) -> Option<(i64, u8)> {
        (matches!(reduction, Reduction::Sum) && !self.floats).then(|| Some((sum.int()?.try_into().ok()?, 0)))?
    }

    fn result(&self, (count, sum): &Self::State, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        let int = || sum.int().ok_or(ReduceError::DAMAGED);
        Ok(AggregateResult::Scalar(match reduction {
            Reduction::Mean if *count == 0 => Scalar::Empty,
            Reduction::Mean => Scalar::Float(sum.over(*count)),
            Reduction::Any => Scalar::Boolean(int()? > 0),
            Reduction::All => Scalar::Boolean(int()? == i128::from(*count)),
            _ if self.floats => Scalar::Float(sum.over(1)),
            _ => {
                let value = int()?;
                Scalar::Int(i64::try_from(value).map_err(|_| ReduceError::IntOverflow { reduction: "sum", value })?)
            }
        }))
    }

    #[inline(always)]
    fn heap_bytes((_, sum): &Self::State) -> usize {
        sum.heap_bytes()
    }
}

/// The aggregator of `sum` and `mean` for decimals.
#[derive(Clone, Debug)]
pub(super) struct DecimalSumAggregator;

impl Aggregator for DecimalSumAggregator {
    type State = DecimalSums;
    const NEEDS: Option<Needs> = Some(Needs::DecimalSum);

    #[inline(always)]
    fn add_totals(&self, sums: &mut DecimalSums, layout: TotalsLayout, totals: &[i64]) {
        let mut add = |count: i64, units: i64, scale| {
            if count > 0 {
                sums.add_total(units.into(), scale, count.cast_unsigned());
            }
        };
        match (layout, totals) {
            (TotalsLayout::Ints { scale }, &[count, units]) => add(count, units, scale),
            (TotalsLayout::TwoScales { scale }, &[count, with_places, units, whole]) => {
                add(with_places, units, scale);
                add(count - with_places, whole, 0);
            }
            _ => unreachable!("decimals have no other layout"),
        }
    }

    fn add(&self, sums: &mut DecimalSums, rows: &AggregateRows<'_>, row: usize) {
        if let Scalar::Decimal(x) = rows.values.column.get(row) {
            sums.add_value(x);
        }
    }

    #[inline(always)]
    fn add_decimal(&self, sums: &mut DecimalSums, x: Decimal) -> bool {
        sums.add_quickly(x.units(), x.scale(), 1)
    }

    fn write(&self, sums: &DecimalSums, out: &mut Vec<u8>) {
        // The first arm is a fast path that writes the same bytes as the second: a list of sums (each a scale and two
        // zigzag-encoded halves), followed by the count of values.
        match sums.short() {
            Some((units @ 0.., scale, count)) => {
                out.extend_from_slice(&[1, scale]);
                put_count(out, units.cast_unsigned() << 1);
                out.push(0);
                put_count(out, count);
            }
            _ => put(out, &sums.to_repr()),
        }
    }

    fn absorb(&self, sums: &mut DecimalSums, bytes: &mut &[u8]) -> Option<()> {
        if let [1, scale @ ..=DIGITS_MAX, rest @ ..] = *bytes
            && let mut rest = rest
            && let (Some(low), Some(0), Some(count @ 1..)) =
                (take_count(&mut rest), take_count(&mut rest), take_count(&mut rest))
            && low.is_multiple_of(2)
            && sums.add_quickly((low >> 1).into(), *scale, count)
        {
            *bytes = rest;
            return Some(());
        }
        let (parts, count): (Vec<_>, u64) = take(bytes)?;
        sums.merge(&DecimalSums::from_repr(&parts, count)?);
        Some(())
    }

    fn short_result(&self, sums: &DecimalSums, reduction: &Reduction) -> Option<(i64, u8)> {
        if matches!(reduction, Reduction::Sum) { sums.short().map(|(units, scale, _)| (units, scale)) } else { None }
    }

    fn result(&self, sums: &DecimalSums, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        Ok(match reduction {
            Reduction::Mean if sums.is_empty() => None.into(),
            Reduction::Mean => sums.mean(0, 0).into(),
            _ => AggregateResult::Scalar(Scalar::Decimal(sums.sum(0).ok_or(ReduceError::DecimalOverflow("sum"))?)),
        })
    }

    fn heap_bytes(sums: &DecimalSums) -> usize {
        sums.heap_bytes()
    }
}

/// Returns `n * sum((a - mean(a)) * (b - mean(b)))`, computed from the sums of `a`, of `b` and of their products.
/// Returns `None` if a value was not finite.
fn centred(n: u64, products: &ProductSum, a: &ExactSum, b: &ExactSum) -> Option<Dyadic> {
    match products.short_centred(n, a, b) {
        Some(short) => Some(short.into()),
        None => Some(&Dyadic::from(n) * &products.total()? - &a.total()? * &b.total()?),
    }
}

/// Returns `n * (n - 1)`. The result of [`centred`] divided by this number is the sample variance.
fn pairs(n: u64) -> Dyadic {
    &Dyadic::from(n) * &Dyadic::from(n - 1)
}

/// The aggregator of `variance` and `stddev`.
#[derive(Clone, Debug)]
pub(super) struct SpreadAggregator;

impl Aggregator for SpreadAggregator {
    type State = (u64, ExactSum, ProductSum);
    const NEEDS: Option<Needs> = Some(Needs::Squares);

    fn add_totals(&self, (count, sum, squares): &mut Self::State, layout: TotalsLayout, totals: &[i64]) {
        *count += totals[0].cast_unsigned();
        if let TotalsLayout::FloatSquares(window) = layout {
            return read_column(totals, 0, window, sum, Some(squares));
        }
        sum.add(Numeric::Int(totals[1]));
        squares.add_total(totals[3], 0);
    }

    #[inline(always)]
    fn add_quickly(&self, (count, sum, squares): &mut Self::State, x: Numeric) -> bool {
        if *count == 0 {
            squares.prepare_squares(x);
        }
        let Some(sum_of_squares) = squares.with_square(x) else { return false };
        if !sum.add_quickly(x) {
            return false;
        }
        squares.set(sum_of_squares);
        *count += 1;
        true
    }

    #[inline(always)]
    fn add(&self, (count, sum, squares): &mut Self::State, rows: &AggregateRows<'_>, row: usize) {
        let x = Numeric::at(rows.values, row);
        *count += 1;
        sum.add(x);
        let x = term(x);
        squares.add(x, x);
    }

    #[inline(always)]
    fn clear((count, sum, squares): &mut Self::State) {
        *count = 0;
        sum.clear();
        squares.clear();
    }

    fn write(&self, (count, sum, squares): &Self::State, out: &mut Vec<u8>) {
        put_count(out, *count);
        sum.write(out);
        squares.write(out);
    }

    fn absorb(&self, (count, sum, squares): &mut Self::State, bytes: &mut &[u8]) -> Option<()> {
        absorb_count(count, bytes)?;
        sum.absorb(bytes)?;
        squares.absorb(bytes)
    }

    fn result(&self, (n, sum, squares): &Self::State, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        if *n < 2 {
            return Ok(None.into());
        }
        let round = if *reduction == Reduction::Stddev { wide::root } else { wide::nearest };
        if let Some(spread) = squares.short_centred(*n, sum, sum).and_then(|own| own.over(n.checked_mul(n - 1)?, round))
        {
            return Ok(Some(spread).into());
        }
        let divide = if *reduction == Reduction::Stddev { Dyadic::root_over } else { Dyadic::over };
        Ok(centred(*n, squares, sum, sum).map_or(Some(f64::NAN), |spread| divide(&spread, &pairs(*n))).into())
    }

    #[inline(always)]
    fn prefetch_heap((_, sum, squares): &Self::State) {
        sum.prefetch_heap();
        squares.prefetch_heap();
    }

    #[inline(always)]
    fn heap_bytes((_, sum, squares): &Self::State) -> usize {
        sum.heap_bytes() + squares.heap_bytes()
    }
}

/// The aggregator of the two-column reductions: the weighted mean and `cov`, and, if `squares` is set, `corr`, `slope`
/// and `intercept`.
#[derive(Clone, Debug)]
pub(super) struct PairAggregator {
    pub(super) squares: bool,
}

/// The sums for a reduction of two columns, y and x, over the rows in which both have a value.
#[derive(Clone, Debug, Default)]
pub(super) struct PairSums {
    count: u64,
    /// The sums of y and x.
    sums: [ExactSum; 2],
    /// The sums of the products `x * y`, `y * y` and `x * x`.
    products: [ProductSum; 3],
}

impl PairSums {
    /// Computes the result of `reduction`. Returns `None` if a value was not finite, and `Some(None)` if the result
    /// would need a division by 0.
    fn value(&self, reduction: &Reduction) -> Option<Option<f64>> {
        let (n, [y, x], [xy, yy, xx]) = (self.count, &self.sums, &self.products);
        Some(match reduction {
            Reduction::WeightedMean => xy.total()?.over(&x.total()?),
            _ if n < 2 => None,
            Reduction::Cov => centred(n, xy, x, y)?.over(&pairs(n)),
            Reduction::Slope => centred(n, xy, x, y)?.over(&centred(n, xx, x, x)?),
            Reduction::Intercept => {
                (&y.total()? * &xx.total()? - &x.total()? * &xy.total()?).over(&centred(n, xx, x, x)?)
            }
            _ => {
                let both = centred(n, xy, x, y)?;
                let magnitude = (&both * &both).root_over(&(&centred(n, xx, x, x)? * &centred(n, yy, y, y)?));
                magnitude.map(|magnitude| if both.is_negative() { -magnitude } else { magnitude })
            }
        })
    }
}

impl Aggregator for PairAggregator {
    type State = PairSums;
    const NEEDS: Option<Needs> = Some(Needs::Products { squares: true });

    fn needs(&self) -> Option<Needs> {
        Some(Needs::Products { squares: self.squares })
    }

    fn add_totals(&self, state: &mut PairSums, layout: TotalsLayout, totals: &[i64]) {
        state.count += totals[0].cast_unsigned();
        if let TotalsLayout::FloatProducts(windows) = layout {
            for (column, (sum, squares)) in state.sums.iter_mut().zip(&mut state.products[1..]).enumerate() {
                read_column(totals, column, windows[column], sum, self.squares.then_some(squares));
            }
            return read_products(totals, windows, &mut state.products[0]);
        }
        state.sums.iter_mut().zip(&totals[1..]).for_each(|(sum, total)| sum.add(Numeric::Int(*total)));
        state.products[0].add_total(totals[3], totals[6]);
        if self.squares {
            state.products[1].add_total(totals[4], 0);
            state.products[2].add_total(totals[5], 0);
        }
    }

    #[inline(always)]
    fn add(&self, state: &mut PairSums, rows: &AggregateRows<'_>, row: usize) {
        let (y, x) = (Numeric::at(rows.values, row), Numeric::at(rows.second, row));
        state.count += 1;
        state.sums[0].add(y);
        state.sums[1].add(x);
        let (y, x) = (term(y), term(x));
        state.products[0].add(x, y);
        if self.squares {
            state.products[1].add(y, y);
            state.products[2].add(x, x);
        }
    }

    #[inline(always)]
    fn clear(state: &mut PairSums) {
        state.count = 0;
        state.sums.iter_mut().for_each(ExactSum::clear);
        state.products.iter_mut().for_each(ProductSum::clear);
    }

    fn write(&self, state: &PairSums, out: &mut Vec<u8>) {
        put_count(out, state.count);
        state.sums.iter().for_each(|sum| sum.write(out));
        state.products.iter().for_each(|sum| sum.write(out));
    }

    fn absorb(&self, state: &mut PairSums, bytes: &mut &[u8]) -> Option<()> {
        absorb_count(&mut state.count, bytes)?;
        state.sums.iter_mut().try_for_each(|sum| sum.absorb(bytes))?;
        state.products.iter_mut().try_for_each(|sum| sum.absorb(bytes))
    }

    fn result(&self, state: &PairSums, reduction: &Reduction) -> Result<AggregateResult, ReduceError> {
        Ok(state.value(reduction).unwrap_or(Some(f64::NAN)).into())
    }

    #[inline(always)]
    fn prefetch_heap(state: &PairSums) {
        state.sums.iter().for_each(ExactSum::prefetch_heap);
        state.products.iter().for_each(ProductSum::prefetch_heap);
    }

    #[inline(always)]
    fn heap_bytes(state: &PairSums) -> usize {
        state.sums.iter().map(ExactSum::heap_bytes).chain(state.products.iter().map(ProductSum::heap_bytes)).sum()
    }
}
