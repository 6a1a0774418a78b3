"""Declares the keywords of jobs and clusters, each with its type and its description.

The keywords that decide the type of a result are in `Grouping` and `Destination`, so that overloads can replace them.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set, ValuesView
from datetime import date, timedelta
from os import PathLike
from typing import TYPE_CHECKING, Annotated, Any, Literal, Protocol, SupportsFloat, SupportsIndex, TypedDict, TypeVar

if TYPE_CHECKING:
    from ._cluster import Cluster, Job


class ArrowData(Protocol):
    def __arrow_c_stream__(self) -> object: ...


class DataFrame(Protocol):
    """A table of pandas, polars, pyarrow or DuckDB."""

    @property
    def columns(self) -> object: ...


class BatchReader(Protocol):
    def read_next_batch(self) -> object: ...


class Items(Protocol):
    """A dict, or a pandas Series such as a row from `apply`."""

    def items(self) -> Iterable[tuple[Any, object]]: ...


class Record(Protocol):
    """A named tuple, such as a row from `itertuples`."""

    def _asdict(self) -> dict[str, Any]: ...


class Array(Protocol):
    """A NumPy array, a Series or an Index."""

    def __array__(self) -> object: ...


Item = TypeVar("Item")
# Unlike Iterable, this does not match a dict, whose values would then go unchecked.
Several = Sequence[Item] | Set[Item] | Iterator[Item] | ValuesView[Item]
Path = str | PathLike[str]
Paths = Path | Several[Path]
Texts = str | Several[str] | Array
# pandas also has ints as labels.
Names = str | Several[str | int] | Array
Formulas = Texts | Mapping[Any, str]
Keys = Names | Mapping[Any, str]
Values = Texts | Items | Record
Axes = Texts | Mapping[str, Iterable[object] | float | date]
Duration = str | float | timedelta
# A float stands for a count such as 1e6.
Count = SupportsIndex | float
Format = Literal["plain", "json", "ndjson", "csv", "tsv", "table", "parquet", "arrow", "xlsx", "chart"]
Svg = Literal["svg"]
TableLike = Paths | Mapping[Any, object] | Sequence[Mapping[Any, object]] | DataFrame | ArrowData | BatchReader
Lookups = Texts | Mapping[str, str | tuple[TableLike, Names]]
FrameT = TypeVar("FrameT", bound=DataFrame | BatchReader)


class Settings(TypedDict, total=False):
    slots: Annotated[SupportsIndex | None, "Threads that compute in this process; 0 means one per core."]
    config: Annotated[Path | None, "The configuration file, instead of the default ones."]
    profile: Annotated[str | None, "The profile of the configuration."]
    progress: Annotated[bool | Literal["auto", "always", "never"] | None, "Shows progress on standard error."]
    quiet: Annotated[bool | None, "Hides warnings and progress."]
    strict: Annotated[bool | None, "Makes warnings about a result errors."]
    log_level: Annotated[str | None, "The setting log.level."]
    log_format: Annotated[Literal["text", "json"] | None, "The setting log.format."]
    otlp_endpoint: Annotated[str | None, "The setting telemetry.otlp_endpoint."]
    cluster_id: Annotated[str | None, "The name of the cluster, as configured on its nodes."]
    secret_file: Annotated[Path | None, "The cluster's secret, from which the token and the CA are derived."]
    token_file: Annotated[Path | None, "A file with a token for the cluster."]
    ca_file: Annotated[Path | None, "The CA certificate of the cluster."]
    namespace: Annotated[str | None, "The namespace of jobs on the cluster."]


class ClientOptions(Settings, total=False):
    limits: Annotated[Mapping[str, int] | None, "Keys of limits.formula in this process, such as value_bytes_max."]


class Placement(TypedDict, total=False):
    cluster: Annotated["Cluster | str | None", "Runs the job on this cluster or URL, instead of in this process."]
    context: Annotated[str | None, "Runs the job on a cluster that `quipu context add` has saved."]


class JobOptions(ClientOptions, total=False):
    var: Annotated[Values | None, 'Variables with one value for all rows, such as {"vat": 0.2, "ids": [1, 2]}.']
    deadline: Annotated[Duration | None, 'Stops the job after this time: seconds, a timedelta or text such as "5m".']
    name: Annotated[str | None, "The name of the job in lists."]
    label: Annotated[Values | None, "Labels by which the job can be selected."]
    priority: Annotated[SupportsIndex | None, "From -100 to 100; higher runs first."]
    idempotency_key: Annotated[str | None, "Submits at most one job with this key."]
    cache: Annotated[bool | None, "Caches the outputs of shards, and reuses those of earlier jobs."]
    no_wait: Annotated[bool | None, "Fails instead of waiting if the cluster's queue is full."]


class QueryOptions(JobOptions, total=False):
    set: Annotated[Formulas | None, 'Computed columns by name, such as {"total": "price * qty"}.']
    let: Annotated[Formulas | None, "Formulas by name that others can read, and that are not in the result."]
    as_: Annotated[str | None, 'The name of the column that `formula` computes; "result" by default.']
    file: Annotated[Paths | None, "Files with a line NAME = FORMULA for each computed column."]
    select: Annotated[Names | None, "The columns of the result, in this order."]
    drop: Annotated[Names | None, "Columns that are left out of the result."]
    rename: Annotated[Formulas | None, "New names for columns of the result, by their old names."]
    lookup: Annotated[Lookups | None, "Small tables to join, as {name: (table, keys)}; formulas read name.column."]
    lookup_types: Annotated[Values | None, 'Types of the columns of lookups, such as {"rate.since": date}.']
    lookup_option: Annotated[Values | None, 'Options for reading the files of lookups, such as {"rate.sheet": 2}.']
    on_missing: Annotated[Literal["null", "error"] | None, "What a row without a match in a lookup gets."]
    having: Annotated[str | None, "Keeps the groups for which this formula is true."]
    unique: Annotated[bool | Names | None, "Keeps the first row for each value of these keys; True compares rows."]
    sort: Annotated[Names | None, 'Sorts the result by columns or formulas, such as "total:desc".']
    order_by: Annotated[Names | None, "The order in which window functions and `unique` read the rows."]
    exact: Annotated[bool | None, "Rounds sums and variances only once, and allows no estimates."]
    on_error: Annotated[Literal["fail", "null", "skip"] | None, 'What happens to a row that fails; "fail" by default.']
    vars_only: Annotated[Values | None, "The only variables that formulas may read; a dict also gives their types."]
    functions: Annotated[Literal["none", "math", "all"] | None, "The built-in functions that formulas may call."]
    division: Annotated[Literal["int", "float"] | None, "What / gives for two ints; by default an int, with a warning."]
    end_user: Annotated[bool | None, "Applies the stricter rules for formulas that end users write."]
    define: Annotated[Texts | None, 'User-defined functions, such as "bmi(kg, m) = kg / (m * m)".']
    functions_from: Annotated[Paths | None, "Files of user-defined functions."]


class Grouping(TypedDict, total=False):
    reduce: Annotated[Formulas | None, 'Aggregates, such as "count,sum(price)" or {"total": "sum(price)"}.']
    by: Annotated[Keys | None, "Group keys: columns or formulas, or a dict of them by name."]


class RowLimit(TypedDict, total=False):
    limit: Annotated[Count | None, "Keeps only the first rows or groups."]


class Destination(TypedDict, total=False):
    output: Annotated[Path | None, "Writes the result to a file, or to a dataset if the text ends with a slash."]
    format: Annotated[
        Format | Svg | None, 'The format of `output`, or else of the returned bytes or, for "svg", Chart.'
    ]


class NoDestination(TypedDict, total=False):
    output: None
    format: None


class Compression(TypedDict, total=False):
    compression: Annotated[Literal["none", "snappy", "gzip", "brotli", "lz4", "zstd"] | None, "The output's codec."]


class Encoding(Compression, total=False):
    escape_formulas: Annotated[bool | None, "Prefixes CSV cells that a spreadsheet would run as formulas with '."]


class DatasetOptions(TypedDict, total=False):
    partition_by: Annotated[Names | None, "Columns that divide a dataset into directories NAME=VALUE."]
    file_rows: Annotated[Count | None, "The number of rows after which a dataset gets a new file."]
    overwrite: Annotated[bool | None, "Replaces an existing dataset."]
    overwrite_partitions: Annotated[bool | None, "Replaces only the partitions to which the job writes rows."]
    append: Annotated[bool | None, "Adds to an existing dataset."]
    direct: Annotated[bool | None, "Lets the workers write the dataset's files."]
    unsafe_commit: Annotated[bool | None, "Commits without conditional writes; a concurrent run can then be lost."]


class Sharing(TypedDict, total=False):
    shared: Annotated[bool | None, "Uploads nothing: every node of the cluster opens the table by its path."]


class FileOptions(TypedDict, total=False):
    input_format: Annotated[Literal["csv", "ndjson", "parquet", "arrow"] | None, "By default, it is detected."]
    file_column: Annotated[str | None, "Adds a column with the name of each row's file."]
    no_partitions: Annotated[bool | None, "Takes no columns from directories such as year=2024."]
    sheet: Annotated[str | int | None, "The sheet of a spreadsheet, by name or number."]
    delimiter: Annotated[str | None, 'The delimiter of CSV, such as ";" or "tab".']
    no_header: Annotated[bool | None, "The first row of CSV is data, and the columns are c1, c2 and so on."]
    names: Annotated[Texts | None, "Names for the columns of CSV without a header."]
    skip_lines: Annotated[SupportsIndex | None, "Skips the first lines; by default, titles above the header."]
    skip_footer: Annotated[SupportsIndex | None, "Skips the last rows of each CSV file or sheet."]
    comment: Annotated[str | None, "Skips the lines of CSV that begin with this character."]
    quote: Annotated[str | None, 'The quote character of CSV, or "none".']
    pad: Annotated[bool | None, "Reads missing cells at the end of a row of CSV as empty."]
    null: Annotated[Texts | None, 'Cells of CSV that mean null, such as ["NA", "-"].']
    decimal: Annotated[str | None, "The decimal separator of CSV."]
    thousands: Annotated[str | None, "The thousands separator of CSV."]
    date_order: Annotated[Literal["dmy", "mdy", "ymd"] | None, "The order of dates such as 01/02/2025."]
    trim: Annotated[bool | None, "Removes blanks around the text cells of CSV or a sheet."]
    json_key: Annotated[str | None, "The key of a JSON document that holds its rows; '' if each object is a row."]
    encoding: Annotated[str | None, 'The encoding of text, such as "windows-1252" or "auto".']


class TableQuery(QueryOptions, total=False):
    where: Annotated[str | None, "Keeps the rows for which this formula is true."]
    types: Annotated[Values | None, 'Types or dtypes as which columns are read, such as {"zip": str}.']
    null_as: Annotated[Values | None, 'Values that replace the nulls of columns, such as {"price": 0}.']
    syntax: Annotated[Literal["quipu", "python"] | None, 'With "python", formulas are read as by DataFrame.eval.']
    verbose: Annotated[bool | None, "Shows the columns and their types with the progress."]


class Seed(TypedDict, total=False):
    seed: Annotated[SupportsIndex | None, "Fixes every draw; 0 by default."]


class MapQuery(TableQuery, Seed, FileOptions, Sharing, total=False):
    draw: Annotated[Formulas | None, 'Random variables for each row, such as {"noise": "normal(0, sd)"}.']


class SweepQuery(QueryOptions, total=False):
    over: Annotated[Axes | None, 'The axes by name: ranges, lists, arrays, or text such as "0:1/11".']
    from_: Annotated[TableLike | None, "A table with a row for each point, instead of `over`."]


class Draws(TypedDict):
    n: Annotated[Count, "The number of draws."]
    draw: Annotated[Formulas, 'Random variables by name, such as {"x": "normal(0, 1)"}.']


class SampleQuery(QueryOptions, Draws, Seed, total=False):
    over: Annotated[Axes | None, "Axes as in `sweep`, at whose points the same draws are repeated."]
    correlate: Annotated[Values | None, 'Correlations of draws, such as {("x", "y"): 0.7}.']
    method: Annotated[Literal["random", "latin", "sobol"] | None, "How the draws are spread."]
    errors: Annotated[bool | None, "Adds a standard error and a 95 % confidence interval to means and quantiles."]
    replicates: Annotated[SupportsIndex | None, "Divides the draws into parts, whose spread gives the errors."]
    until: Annotated[str | None, 'Stops before `n` draws once this holds, such as "stderr(mean) < 0.01".']
    sensitivity: Annotated[bool | None, "Returns the Sobol indices of the draws, instead of rows."]


class ResultTypes(TypedDict, total=False):
    naive_timestamps: Annotated[bool | None, "Returns computed timestamps without a time zone, instead of in UTC."]


class ColumnOrder(TypedDict, total=False):
    keep_order: Annotated[bool | None, "Orders the new columns of a table in memory as in `set`, instead of by name."]


class Foreground(Placement, Encoding, DatasetOptions, ResultTypes):
    """The options of every call that waits for its job."""


class MapOptions(MapQuery, RowLimit, ColumnOrder, Foreground, total=False):
    rejects: Annotated[Path | None, 'Writes failed rows to this CSV file; needs on_error="null" or "skip".']
    strict_exit: Annotated[bool | None, "Raises an error at the end if a row has failed, whatever `on_error` says."]
    pipelined: Annotated[bool | None, "Starts the job while a text table is being uploaded."]


class SweepOptions(SweepQuery, RowLimit, Foreground): ...


class SampleOptions(SampleQuery, RowLimit, Foreground): ...


class MapToValues(MapOptions, NoDestination): ...


class MapToOutput(MapOptions, Grouping): ...


class SweepToValues(SweepOptions, NoDestination): ...


class SweepToOutput(SweepOptions, Grouping): ...


class SampleToValues(SampleOptions, NoDestination): ...


class SampleToOutput(SampleOptions, Grouping): ...


class RunOptions(JobOptions, Foreground, Sharing, total=False):
    show: Annotated[str | None, 'The result to compute: "rows", "reduce", "sensitivity", or the name of a group.']
    test: Annotated[bool | None, "Runs the workbook's tests instead."]


class ResultOptions(ClientOptions, Encoding, ResultTypes): ...


class PartitionOptions(TableQuery, RowLimit, ColumnOrder, ResultTypes):
    """The options of `map` inside Dask, Ray and Spark."""


class Submission(Grouping, Compression, DatasetOptions, total=False):
    limit: Annotated[Count | Names | Mapping[str, int] | None, 'The most rows, or concurrent jobs: {"license": 5}.']
    output: Annotated[Path | None, "With `direct`, the dataset that the workers write; it ends with a slash."]
    rows_as: Annotated[Literal["csv", "ndjson", "plain", "parquet", "arrow"] | None, "The format of the stored rows."]
    format: Annotated[Literal["plain", "json"] | None, "Has no effect: the call returns a Job."]
    wait: Annotated[bool | None, "Waits for the job to end, and raises its error."]
    on_end: Annotated[str | None, "With `wait`, a shell command to run when the job ends."]
    after_job: Annotated["Job | int | str | Iterable[Job | int | str] | None", "Runs after these jobs have succeeded."]
    after_job_any: Annotated["Job | int | str | Iterable[Job | int | str] | None", "Runs after these jobs have ended."]
    after: Annotated[Duration | None, "Runs after this delay."]
    at: Annotated[str | date | None, "Runs at this time."]
    tz: Annotated[str | None, "The time zone of an `at` that has none; by default the local one."]
    retries: Annotated[SupportsIndex | None, "How often the job is retried after an infrastructure error."]
    retention: Annotated[Duration | None, "How long the ended job and its result are kept."]
    verify: Annotated[SupportsFloat | None, "The fraction of the shards that another worker computes again."]
    notify: Annotated[str | None, "A URL that the master calls when the job ends."]


class SubmitMap(MapQuery, Submission): ...


class SubmitSweep(SweepQuery, Submission): ...


class SubmitSample(SampleQuery, Submission): ...


class LocalClusterOptions(Settings, total=False):
    masters: Annotated[SupportsIndex | None, "The number of replicated masters."]
    slots_per_worker: Annotated[SupportsIndex | None, "By default, the cores are divided among the workers."]
    hosts: Annotated[Path | None, "A file of hosts that run further workers, over ssh."]
    advertise: Annotated[str | None, "The IP address at which those hosts reach the master."]
    ssh: Annotated[str | None, "The ssh command, with its options."]
    remote_quipu: Annotated[str | None, "The name or path of the quipu command on the hosts."]
    http: Annotated[str | None, "The address for clients; by default a free port on loopback."]
    rpc: Annotated[str | None, "The address for workers."]
    gossip: Annotated[str | None, "The address of the master's gossip."]
    data_dir: Annotated[Path | None, "The directory of jobs and results, instead of a temporary one."]
    log_dir: Annotated[Path | None, "A directory for the log of each node."]
    restarts_max: Annotated[SupportsIndex | None, "The restarts allowed per node and minute."]
    start_timeout: Annotated[SupportsIndex | None, "Seconds within which all nodes must be ready."]
    stop_timeout: Annotated[SupportsIndex | None, "Seconds after which a node that is stopping is killed."]
