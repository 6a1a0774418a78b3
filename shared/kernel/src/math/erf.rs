//! The error function and its complement over strips, bit-identical to libm's. [`fdlibm`] has the source and its notice.

use super::fdlibm::{self, shorten, threshold};
use super::parts::{horner, select};
use super::special;
use super::strip::{Strip, stage};

/// The magnitudes at which the formulas change.
const TINY_MAX: f64 = threshold(0x3e30_0000);
const CENTRE_MAX: f64 = 0.843_75;
const NEAR_ONE_MAX: f64 = 1.25;
const TAIL_MAX: f64 = threshold(0x4006_db6d);
/// From here on, erf rounds to 1.
const SATURATED: f64 = 6.0;
/// Within this range, erfc falls through the subnormal numbers to 0.
const UNDERFLOW: std::ops::Range<f64> = 26.0..28.0;

/// The numerator and denominator of erf(x) / x - 1, in x^2.
const CENTRE_ABOVE: [f64; 5] = [
    0.128_379_167_095_512_56,
    -0.325_042_107_247_001_5,
    -0.028_481_749_575_598_51,
    -0.005_770_270_296_489_442,
    -2.376_301_665_665_016_3e-5,
];
const CENTRE_BELOW: [f64; 6] = [
    1.0,
    0.397_917_223_959_155_35,
    0.065_022_249_988_767_3,
    0.005_081_306_281_875_766,
    0.000_132_494_738_004_321_64,
    -3.960_228_278_775_368e-6,
];
/// The numerator and denominator of erf(x) - `NEAR_ONE`, in x - 1.
const NEAR_ONE_ABOVE: [f64; 7] = [
    -0.002_362_118_560_752_659_4,
    0.414_856_118_683_748_33,
    -0.372_207_876_035_701_3,
    0.318_346_619_901_161_75,
    -0.110_894_694_282_396_68,
    0.035_478_304_325_618_236,
    -0.002_166_375_594_868_791,
];
const NEAR_ONE_BELOW: [f64; 7] = [
    1.0,
    0.106_420_880_400_844_23,
    0.540_397_917_702_171,
    0.071_828_654_414_196_27,
    0.126_171_219_808_761_64,
    0.013_637_083_912_029_05,
    0.011_984_499_846_799_107,
];
const NEAR_ONE: f64 = 0.845_062_911_510_467_5;
/// The numerators and denominators of ln(x erfc(x)) + x^2 + 9/16, in 1 / x^2.
const TAIL_ABOVE: [f64; 8] = [
    -0.009_864_944_034_847_148,
    -0.693_858_572_707_181_8,
    -10.558_626_225_323_291,
    -62.375_332_450_326_006,
    -162.396_669_462_573_47,
    -184.605_092_906_711_04,
    -81.287_435_506_306_6,
    -9.814_329_344_169_145,
];
const TAIL_BELOW: [f64; 9] = [
    1.0,
    19.651_271_667_439_257,
    137.657_754_143_519_04,
    434.565_877_475_229_23,
    645.387_271_733_267_9,
    429.008_140_027_567_83,
    108.635_005_541_779_44,
    6.570_249_770_319_282,
    -0.060_424_415_214_858_1,
];
const FAR_ABOVE: [f64; 7] = [
    -0.009_864_942_924_700_1,
    -0.799_283_237_680_523,
    -17.757_954_917_754_752,
    -160.636_384_855_821_92,
    -637.566_443_368_389_6,
    -1_025.095_131_611_077_2,
    -483.519_191_608_651_4,
];
const FAR_BELOW: [f64; 8] = [
    1.0,
    30.338_060_743_482_46,
    325.792_512_996_573_9,
    1_536.729_586_084_437,
    3_199.858_219_508_595_5,
    2_553.050_406_433_164_4,
    474.528_541_206_955_37,
    -22.440_952_446_585_82,
];

pub(super) fn erf(x: &Strip) -> Strip {
    let size = stage!(x -> x.abs());
    let part = by_region(&size, SATURATED);
    let mut out = stage!(x, size, part -> select(size < CENTRE_MAX, size + size * part, 1.0 - part).copysign(x));
    out.set_each(&size.rows_in(TINY_MAX..f64::INFINITY).complement(), x, special::erf);
    out
}

pub(super) fn erfc(x: &Strip) -> Strip {
    let size = stage!(x -> select(x <= -SATURATED, UNDERFLOW.end, x.abs()));
    let part = by_region(&size, UNDERFLOW.start);
    let mut out = stage!(x, size, part -> {
        let centre = select(x < 0.25, 1.0 - (x + x * part), 0.5 - (x - 0.5 + x * part));
        select(x.is_nan(), f64::NAN, select(size < CENTRE_MAX, centre, select(x < 0.0, 2.0 - part, part)))
    });
    out.set_each(&size.rows_in(UNDERFLOW), x, special::erfc);
    out
}

/// Returns erf(x) / x - 1 below [`CENTRE_MAX`], then erfc(x) below `end`, and then 0. `x` must not be negative.
fn by_region(x: &Strip, end: f64) -> Strip {
    // The central formula costs less than packing its rows would.
    let mut out = if x.rows_in(0.0..CENTRE_MAX).is_empty() {
        Strip::filled(x.len(), 0.0)
    } else {
        stage!(x -> select(x < CENTRE_MAX, horner(x * x, &CENTRE_ABOVE) / horner(x * x, &CENTRE_BELOW), 0.0))
    };
    out.set_rows(&x.rows_in(CENTRE_MAX..NEAR_ONE_MAX), x, near_one);
    out.set_rows(&x.rows_in(NEAR_ONE_MAX..end), x, tail);
    out
}

fn near_one(x: &Strip) -> Strip {
    stage!(x -> 1.0 - NEAR_ONE - horner(x - 1.0, &NEAR_ONE_ABOVE) / horner(x - 1.0, &NEAR_ONE_BELOW))
}

fn tail(x: &Strip) -> Strip {
    let s = stage!(x -> 1.0 / (x * x));
    let near = x.rows_in(0.0..TAIL_MAX);
    let mut ratio = Strip::new(x.len());
    ratio.set_rows(&near, &s, |s| stage!(s -> horner(s, &TAIL_ABOVE) / horner(s, &TAIL_BELOW)));
    ratio.set_rows(&near.complement(), &s, |s| stage!(s -> horner(s, &FAR_ABOVE) / horner(s, &FAR_BELOW)));
    // The exponent is split so that its larger part is exact.
    let [large, small] = stage!(x, ratio => {
        let short = shorten(x);
        [-short * short - 0.5625, (short - x) * (short + x) + ratio]
    });
    let (large, small) = (fdlibm::exp(&large), fdlibm::exp(&small));
    stage!(x, large, small -> large * small / x)
}
