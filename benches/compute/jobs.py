"""The jobs of the benchmark. Their formulas and draws are also Python, once `^` is replaced by `**`.

Most are test functions for optimisation or uncertainty analysis, under their usual names.
"""

from dataclasses import dataclass, replace
from math import pi
from typing import TypeAlias


@dataclass(frozen=True)
class Sweep:
    """The mean of a formula over a grid with the same number of points on each axis."""

    name: str
    rows: float
    axes: dict[str, tuple[float, float]]
    formula: str
    # The formula in Python, if it has a loop. The last line is the result. Only Numba runs it.
    loop: str = ""

    @property
    def points(self) -> int:
        return max(2, int(self.rows ** (1 / len(self.axes)) + 0.5))

    @property
    def count(self) -> int:
        return int(self.points ** len(self.axes))

    def arguments(self) -> list[str]:
        axes = [f"--over={name}={float(lo)}:{float(hi)}/{self.points}" for name, (lo, hi) in self.axes.items()]
        return ["sweep", self.formula, *axes, "--reduce=mean", "-Oplain"]


@dataclass(frozen=True)
class Sample:
    """The mean of a formula of random draws, which are separated by spaces."""

    name: str
    rows: float
    draws: str
    formula: str
    correlations: str = ""
    # The statements by which the peers make correlated draws.
    copula: str = ""
    # As for a sweep. It makes its own draws.
    loop: str = ""

    @property
    def count(self) -> int:
        return max(2, int(self.rows))

    def source(self) -> list[str]:
        draws = [f"--draw={draw}" for draw in self.draws.split()]
        correlations = [f"--correlate={pair}" for pair in self.correlations.split()]
        return ["sample", self.formula, f"-n{self.count}", *draws, *correlations]

    def arguments(self) -> list[str]:
        return [*self.source(), "--reduce=mean", "-Oplain"]


class Sensitivity(Sample):
    """The first-order and total Sobol indices of uniform draws."""

    @property
    def count(self) -> int:
        return 1 << (super().count.bit_length() - 1)

    def arguments(self) -> list[str]:
        return [*self.source(), "--method=sobol", "--sensitivity", "-Ocsv"]


Job: TypeAlias = Sweep | Sample


def cube(names: str, lo: float, hi: float) -> dict[str, tuple[float, float]]:
    return dict.fromkeys(names, (lo, hi))


SWEEPS = [
    Sweep("Rosenbrock", 9e8, cube("xy", 0.5, 2.5), "(1.0 - x) * (1.0 - x) + 100.0 * (y - x * x) * (y - x * x)"),
    Sweep(
        "Goldstein-Price",
        4e8,
        cube("xy", -2, 2),
        "a = 19.0 - 14.0*x + 3.0*x^2 - 14.0*y + 6.0*x*y + 3.0*y^2; "
        "b = 18.0 - 32.0*x + 12.0*x^2 + 48.0*y - 36.0*x*y + 27.0*y^2; "
        "(1.0 + (x + y + 1.0)^2 * a) * (30.0 + (2.0*x - 3.0*y)^2 * b)",
    ),
    Sweep("Beale", 4e8, cube("xy", -4.5, 4.5), "(1.5 - x + x*y)^2 + (2.25 - x + x*y^2)^2 + (2.625 - x + x*y^3)^2"),
    Sweep(
        "Colville, 4 axes",
        4e8,
        cube("abcd", -10, 10),
        "100.0*(a^2 - b)^2 + (a - 1.0)^2 + (c - 1.0)^2 + 90.0*(c^2 - d)^2"
        " + 10.1*((b - 1.0)^2 + (d - 1.0)^2) + 19.8*(b - 1.0)*(d - 1.0)",
    ),
    Sweep(
        "Ackley",
        4e7,
        cube("xy", 0.5, 2.5),
        "20.0 + exp(1.0) - 20.0 * exp(-0.2 * sqrt(0.5 * (x*x + y*y))) - exp(0.5 * (cos(2.0*pi*x) + cos(2.0*pi*y)))",
    ),
    Sweep(
        "Eggholder",
        3e7,
        cube("xy", -512, 512),
        "0.0 - (y + 47.0) * sin(sqrt(abs(y + x / 2.0 + 47.0))) - x * sin(sqrt(abs(x - y - 47.0)))",
    ),
    Sweep(
        "Griewank, 3 axes",
        1e8,
        cube("xyz", -600, 600),
        "1.0 + (x^2 + y^2 + z^2) / 4000.0 - cos(x) * cos(y / sqrt(2.0)) * cos(z / sqrt(3.0))",
    ),
    Sweep("Schaffer F7", 1.6e7, cube("xy", -100, 100), "s = x^2 + y^2; s^0.25 * (1.0 + sin(50.0 * s^0.1)^2)"),
    Sweep("CES production", 2.5e7, cube("xy", 1, 100), "(0.3 * x^0.4 + 0.7 * y^0.4)^2.5"),
    Sweep(
        "Black-Scholes",
        1.6e7,
        cube("xy", 0.5, 2.5),
        "d = (ln(x / 1.5) + 0.07 * y) / (0.2 * sqrt(y)); "
        "x * norm_cdf(d) - 1.5 * exp(-0.05 * y) * norm_cdf(d - 0.2 * sqrt(y))",
    ),
    Sweep(
        "Ogata-Banks",
        1.6e7,
        cube("xt", 0.1, 5),
        "s = 2.0 * sqrt(t); 0.5 * (erfc((x - t) / s) + exp(x) * erfc((x + t) / s))",
    ),
    Sweep("log-beta function", 1.6e7, cube("xy", 0.1, 10), "lgamma(x) + lgamma(y) - lgamma(x + y)"),
    Sweep("Weibull moments", 1.6e7, cube("nk", 1, 4), "gamma(1.0 + n / k)"),
]

ISHIGAMI = Sample(
    "Ishigami",
    2e7,
    " ".join(f"{name}=uniform(-{pi},{pi})" for name in "abc"),
    "sin(a) + 7.0 * sin(b)^2 + 0.1 * c^4 * sin(a)",
)

SAMPLES = [
    Sample("darts", 5e7, "a=uniform(0,1) b=uniform(0,1)", "a*a + b*b < 1.0"),
    ISHIGAMI,
    Sample(
        "borehole",
        8e6,
        "rw=normal(0.1,0.0161812) r=lognormal(7.71,1.0056) tu=uniform(63070,115600) hu=uniform(990,1110) "
        "tl=uniform(63.1,116) hl=uniform(700,820) l=uniform(1120,1680) kw=uniform(9855,12045)",
        "g = ln(r / abs(rw)); 2.0 * pi * tu * (hu - hl) / (g * (1.0 + 2.0 * l * tu / (g * rw * rw * kw) + tu / tl))",
    ),
    Sample(
        "wing weight",
        5e6,
        "s=uniform(150,200) f=uniform(220,300) a=uniform(6,10) l=uniform(-0.1745,0.1745) q=uniform(16,45) "
        "r=uniform(0.5,1) t=uniform(0.08,0.18) n=uniform(2.5,6) w=uniform(1700,2500) p=uniform(0.025,0.08)",
        "c = cos(l); 0.036 * s^0.758 * f^0.0035 * (a / c^2)^0.6 * q^0.006 * r^0.04 * (100.0 * t / c)^(-0.3)"
        " * (n * w)^0.49 + s * p",
    ),
    Sample("gamma, beta, Poisson", 6e6, "a=gamma(2.5,2) b=beta(2,5) c=poisson(12)", "a * b + c"),
    Sample(
        "short column, correlated",
        1.5e7,
        "m=normal(2000,400) p=normal(500,100) y=lognormal(5,0.5)",
        "1.0 - 4.0 * m / (1125.0 * y) - (p / (75.0 * y))^2",
        "m,p=0.5",
        "z = normal(0,1); m = 2000 + 400*z; p = 500 + 100 * (0.5*z + sqrt(0.75) * normal(0,1)); y = lognormal(5,0.5)",
    ),
    Sample(
        "basket call, correlated",
        1.5e7,
        "a=lognormal(4.6,0.2) b=lognormal(4.6,0.3) c=lognormal(4.6,0.4)",
        "max((a + b + c) / 3.0 - 100.0, 0.0)",
        "a,b=0.6 a,c=0.6 b,c=0.36",
        "z = normal(0,1); a = exp(4.6 + 0.2 * z); b = exp(4.6 + 0.3 * (0.6 * z + 0.8 * normal(0,1))); "
        "c = exp(4.6 + 0.4 * (0.6 * z + 0.8 * normal(0,1)))",
    ),
    Sample(
        "first default, correlated",
        1.5e7,
        "a=exponential(0.1) b=exponential(0.2)",
        "min(a, b)",
        "a,b=0.6",
        "z = normal(0,1); a = -ln(norm_cdf(z)) / 0.1; b = -ln(norm_cdf(0.6 * z + 0.8 * normal(0,1))) / 0.2",
    ),
]

DRAWN = [
    Sample("Poisson, mean near 12", 4e6, "m=gamma(3,4) k=poisson(m)", "k"),
    Sample("Poisson, mean near 1,000", 4e6, "m=uniform(500,1500) k=poisson(m)", "k"),
    Sample("binomial, 20 trials", 4e6, "p=beta(2,5) k=binomial(20,p)", "k"),
    Sample("binomial, 1,000 trials", 4e6, "p=uniform(0.01,0.99) k=binomial(1000,p)", "k"),
    Sample("normal, drawn mean and sd", 1e7, "m=normal(5,1) s=uniform(1,2) x=normal(m,s)", "x"),
    Sample("gamma, drawn shape", 1e6, "a=uniform(0.5,10) x=gamma(a,2)", "x"),
    Sample("beta, drawn shapes", 1e6, "a=uniform(1,5) b=uniform(2,20) x=beta(a,b)", "x"),
    Sample("Student, drawn degrees", 1e6, "n=uniform(3,30) x=student(n)", "abs(x)"),
]

MODELS: list[Job] = [
    Sample(
        "Asian option, 252 dates",
        2e5,
        "z[252]=normal(0,1)",
        "s = 100.0; t = s; for(k, 252, (s *= exp(0.0000828 + 0.0112 * z[k]); t += s)); max(t / 253.0 - 90.0, 0.0)",
        loop="""
            s = t = 100.0
            for k in range(252):
                s *= exp(0.0000828 + 0.0112 * normal(0, 1))
                t += s
            max(t / 253.0 - 90.0, 0.0)""",
    ),
    Sample(
        "compound Poisson sum",
        4e5,
        "n=poisson(100) x[250]=lognormal(0,2)",
        "t = 0.0; for(k, 250, t += x[k], k < n); t",
        loop="""
            t = 0.0
            for k in range(poisson(100)):
                t += lognormal(0, 2)
            t""",
    ),
    Sweep(
        "Mandelbrot, 1,000 steps",
        1e6,
        {"x": (-2, 0.5), "y": (-1.25, 1.25)},
        "a = 0.0; b = 0.0; n = 0.0; "
        "for(k, 1000, (t = a*a - b*b + x; b = 2.0*a*b + y; a = t; n += 1.0), a*a + b*b <= 4.0); n",
        """
            a = b = n = 0.0
            while n < 1000 and a*a + b*b <= 4.0:
                a, b, n = a*a - b*b + x, 2.0*a*b + y, n + 1.0
            n""",
    ),
    # Numba runs the usual Newton iteration, which needs the derivative; `solve` needs only a bracket.
    Sweep(
        "Kepler's equation",
        4e6,
        {"c": (0, 0.9), "m": (0.01, 3.1)},
        "solve(a, 0.0, pi, a - c * sin(a) - m)",
        """
            a = pi
            for k in range(50):
                step = (a - c * sin(a) - m) / (1.0 - c * cos(a))
                a -= step
                if abs(step) < 1e-14:
                    break
            a""",
    ),
    Sweep(
        "SIR, 1,000 steps",
        2e5,
        {"b": (0.2, 0.6), "g": (0.05, 0.15)},
        "s = 0.999; i = 0.001; for(k, 1000, (f = 0.2 * b * s * i; s -= f; i += f - 0.2 * g * i)); 1.0 - s",
        """
            s, i = 0.999, 0.001
            for k in range(1000):
                f = 0.2 * b * s * i
                s -= f
                i += f - 0.2 * g * i
            1.0 - s""",
    ),
    Sensitivity("sensitivity, Ishigami", 1 << 16, ISHIGAMI.draws, ISHIGAMI.formula),
]

SUITES: dict[str, list[Job]] = {"sweeps": [*SWEEPS], "samples": [*SAMPLES], "drawn": [*DRAWN], "models": MODELS}


def scaled(job: Job, factor: float) -> Job:
    return replace(job, rows=job.rows * factor)
