//! The gamma function and its logarithm over strips, bit-identical to libm's. [`fdlibm`] has the source and its notice.
//!
//! libm itself computes negative and extreme arguments.

use super::fdlibm::{self, threshold};
use super::parts::{horner, nearest, select};
use super::special;
use super::strip::{Strip, stage};

/// The range of the arguments that are vectorised.
const ARGUMENT_MIN: f64 = 1e-16;
const GAMMA_MAX: f64 = 171.0;
const LN_GAMMA_MAX: f64 = 1e17;
/// Both functions use series in 1 / x from here on.
const LARGE_MIN: f64 = 8.0;
/// Up to here, libm has shortcuts for the gamma function of some multiples of 1/2.
const SHORTCUT_MAX: f64 = 23.0;

/// Lanczos's g minus 1/2, and the numerator and denominator of his sum.
const SHIFT: f64 = 5.524_680_040_776_73;
const LANCZOS_ABOVE: [f64; 13] = [
    23_531_376_880.410_76,
    42_919_803_642.649_1,
    35_711_959_237.355_67,
    17_921_034_426.037_21,
    6_039_542_586.352_028,
    1_439_720_407.311_721_6,
    248_874_557.862_054_17,
    31_426_415.585_400_194,
    2_876_370.628_935_372_5,
    186_056.265_395_223_48,
    8_071.672_002_365_816,
    210.824_277_751_579_36,
    2.506_628_274_631_000_2,
];
const LANCZOS_BELOW: [f64; 13] = [
    0.0,
    39_916_800.0,
    120_543_840.0,
    150_917_976.0,
    105_258_076.0,
    45_995_730.0,
    13_339_535.0,
    2_637_558.0,
    357_423.0,
    32_670.0,
    1_925.0,
    66.0,
    1.0,
];

/// The numerator and denominator of ln gamma(1 + y) / y + 1/2.
const ONE_ABOVE: [f64; 6] = [
    -0.077_215_664_901_532_87,
    0.632_827_064_025_093_4,
    1.454_922_501_372_347_7,
    0.977_717_527_963_372_7,
    0.228_963_728_064_692_45,
    0.013_381_091_853_678_766,
];
const ONE_BELOW: [f64; 6] = [
    1.0,
    2.455_977_937_130_411_3,
    2.128_489_763_798_934,
    0.769_285_150_456_672_8,
    0.104_222_645_593_369_13,
    0.003_217_092_422_824_239,
];
/// The argument at which ln gamma is least, and that value as the difference of two floats.
const MINIMUM_AT: f64 = 1.461_632_144_968_362_2;
const MINIMUM: [f64; 2] = [-0.121_486_290_535_849_61, -3.638_676_997_039_505e-18];
/// The series around the minimum, from its quadratic term on, in three interleaved parts.
const MINIMUM_FIRST: [f64; 5] = [
    0.483_836_122_723_810_05,
    -0.032_788_541_075_985_965,
    0.006_100_538_702_462_913,
    -0.001_403_464_699_892_328_4,
    0.000_315_632_070_903_625_95,
];
const MINIMUM_SECOND: [f64; 5] = [
    -0.147_587_722_994_593_9,
    0.017_970_675_081_182_04,
    -0.003_684_520_167_811_382_6,
    0.000_881_081_882_437_654,
    -0.000_312_754_168_375_120_86,
];
const MINIMUM_THIRD: [f64; 5] = [
    0.064_624_940_239_133_39,
    -0.010_314_224_129_834_144,
    0.002_259_647_809_006_124_7,
    -0.000_538_595_305_356_740_5,
    0.000_335_529_192_635_519_1,
];
/// The even and odd coefficients of ln gamma(2 - y) / y + 1/2.
const TWO_EVEN: [f64; 6] = [
    0.077_215_664_901_532_87,
    0.067_352_301_053_129_27,
    0.007_385_550_860_814_029,
    0.001_192_707_631_833_620_7,
    0.000_220_862_790_713_908_39,
    2.521_445_654_512_573_3e-5,
];
const TWO_ODD: [f64; 6] = [
    0.322_467_033_424_113_6,
    0.020_580_808_432_516_733,
    0.002_890_513_836_734_156_3,
    0.000_510_069_792_153_511_3,
    0.000_108_011_567_247_583_94,
    4.486_409_496_189_151_6e-5,
];
/// The numerator and denominator of ln gamma(2 + y) / y - 1/2.
const MEDIUM_ABOVE: [f64; 7] = [
    -0.077_215_664_901_532_87,
    0.214_982_415_960_608_85,
    0.325_778_796_408_931,
    0.146_350_472_652_464_45,
    0.026_642_270_303_363_86,
    0.001_840_284_514_073_377_2,
    3.194_753_265_841_009e-5,
];
const MEDIUM_BELOW: [f64; 7] = [
    1.0,
    1.392_005_334_676_210_5,
    0.721_935_547_567_138_1,
    0.171_933_865_632_803_08,
    0.018_645_919_171_565_29,
    0.000_777_942_496_381_893_6,
    7.326_684_307_446_256e-6,
];
/// The constant and the odd coefficients of Stirling's series.
const STIRLING_CONSTANT: f64 = 0.418_938_533_204_672_7;
const STIRLING: [f64; 6] = [
    0.083_333_333_333_332_97,
    -0.002_777_777_777_287_755_4,
    0.000_793_650_558_643_019_6,
    -0.000_595_187_557_450_34,
    0.000_836_339_918_996_282_1,
    -0.001_630_929_340_965_752_7,
];

pub(super) fn gamma(x: &Strip) -> Strip {
    let regular = stage!(x -> select((x <= SHORTCUT_MAX) & (nearest(x + x).0 == x + x), 0.0, x));
    let rows = regular.rows_in(ARGUMENT_MIN..GAMMA_MAX);
    let mut out = Strip::new(x.len());
    out.set_rows(&rows, x, lanczos);
    out.set_each(&rows.complement(), x, special::gamma);
    out
}

/// Returns sum(x) y^(x - 1/2) / e^y with y = x + [`SHIFT`], corrected for the rounding error of y.
fn lanczos(x: &Strip) -> Strip {
    let small = x.rows_in(0.0..LARGE_MIN);
    let mut sum = Strip::new(x.len());
    sum.set_rows(&small, x, |x| stage!(x -> horner(x, &LANCZOS_ABOVE) / horner(x, &LANCZOS_BELOW)));
    sum.set_rows(&small.complement(), x, large_lanczos_sum);
    let [y, negated, exponent] = stage!(x => [x + SHIFT, -(x + SHIFT), 0.5 * (x - 0.5)]);
    let (decay, root) = (fdlibm::exp(&negated), fdlibm::pow(&y, &exponent));
    stage!(x, y, sum, decay, root -> {
        let error = select(x > SHIFT, y - x - SHIFT, y - SHIFT - x);
        let factor = sum * decay;
        (factor + error * (SHIFT + 0.5) * factor / y) * root * root
    })
}

fn large_lanczos_sum(x: &Strip) -> Strip {
    let [mut above, mut below] = [LANCZOS_ABOVE[0], LANCZOS_BELOW[0]].map(|first| Strip::filled(x.len(), first));
    for (a, b) in LANCZOS_ABOVE.into_iter().zip(LANCZOS_BELOW).skip(1) {
        [above, below] = stage!(x, above, below => [above / x + a, below / x + b]);
    }
    stage!(above, below -> above / below)
}

pub(super) fn ln_gamma(x: &Strip) -> Strip {
    let mut out = Strip::new(x.len());
    out.set_rows(&x.rows_in(ARGUMENT_MIN..2.0), x, ln_gamma_small);
    out.set_rows(&x.rows_in(2.0..LARGE_MIN), x, ln_gamma_medium);
    out.set_rows(&x.rows_in(LARGE_MIN..LN_GAMMA_MAX), x, ln_gamma_large);
    out.set_each(&x.rows_in(ARGUMENT_MIN..LN_GAMMA_MAX).complement(), x, special::ln_gamma);
    out
}

/// Expands around 1, the minimum or 2. Arguments below 0.9 use ln gamma(x) = ln gamma(x + 1) - ln x.
fn ln_gamma_small(x: &Strip) -> Strip {
    const SHIFTED_MAX: f64 = threshold(0x3fec_cccd);
    let around_one = stage!(x -> {
        let y = select(x < SHIFTED_MAX, x, x - 1.0);
        -0.5 * y + y * horner(y, &ONE_ABOVE) / horner(y, &ONE_BELOW)
    });
    let around_minimum = stage!(x -> {
        let y = x - select(x < SHIFTED_MAX, MINIMUM_AT - 1.0, MINIMUM_AT);
        let cube = y * y * y;
        let rest = horner(cube, &MINIMUM_SECOND) + y * horner(cube, &MINIMUM_THIRD);
        MINIMUM[0] + (y * y * horner(cube, &MINIMUM_FIRST) - (MINIMUM[1] - cube * rest))
    });
    let around_two = stage!(x -> {
        let y = select(x < SHIFTED_MAX, 1.0, 2.0) - x;
        y * horner(y * y, &TWO_EVEN) + y * y * horner(y * y, &TWO_ODD) - 0.5 * y
    });
    let log = fdlibm::ln(x);
    stage!(x, log, around_one, around_minimum, around_two -> {
        let is_below = |shifted, plain| x < select(x < SHIFTED_MAX, threshold(shifted), threshold(plain));
        let upper = select(is_below(0x3fe7_6944, 0x3ffb_b4c3), around_minimum, around_two);
        select(x < SHIFTED_MAX, -log, 0.0) + select(is_below(0x3fcd_a661, 0x3ff3_b4c4), around_one, upper)
    })
}

/// Reduces the argument to 2 + y with y below 1, by gamma(x + 1) = x gamma(x).
fn ln_gamma_medium(x: &Strip) -> Strip {
    let [y, product] = stage!(x => {
        let y = x - x.trunc();
        let factor = |k: f64| select(x >= k + 1.0, y + k, 1.0);
        [y, factor(6.0) * factor(5.0) * factor(4.0) * factor(3.0) * factor(2.0)]
    });
    let log = fdlibm::ln(&product);
    stage!(y, log -> 0.5 * y + y * horner(y, &MEDIUM_ABOVE) / horner(y, &MEDIUM_BELOW) + log)
}

fn ln_gamma_large(x: &Strip) -> Strip {
    let log = fdlibm::ln(x);
    stage!(x, log -> {
        let inverse = 1.0 / x;
        (x - 0.5) * (log - 1.0) + (STIRLING_CONSTANT + inverse * horner(inverse * inverse, &STIRLING))
    })
}
