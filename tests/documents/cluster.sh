# The world that the examples of documents and help speak of. scripts/doc-test sources it in namespaces of its own, with a
# temporary $HOME that also stands for the root folder.

[ $$ = 1 ] || { echo "this is for the sandbox of scripts/doc-test" >&2; exit 1; }

network() {
    ip link set lo up
    for host in 1 2 3; do ip address add "10.0.0.$host/32" dev lo; done
    ip route add default dev lo src 10.0.0.1
}
export -f network
network

umask 077
mkdir -p ~/{var/lib,etc/{quipu,prometheus},srv/{tables,results},backup,data,run/secrets}
mkdir -p ~/.local/{share/bash-completion/completions,state/quipu} ~/.config/fish/completions
quipu secret new | tee secret ~/etc/quipu/secret ~/run/secrets/quipu ~/.local/state/quipu/secret >cluster.secret
tee ~/data/sales.csv <sales.csv >~/srv/tables/sales.csv
tee january.csv march.csv <sales.csv >today.csv
gzip <sales.csv | tee sales.csv.gz >february.csv.gz
printf 'x\n1\n2\n' | gzip >big.csv.gz
cp examples/modules/steps.wasm examples/workbook/{sales.toml,rates.csv} .
quipu map 1 sales.csv -o sales.parquet --as one
install -D sales.parquet sales/year=2024/month=03/part.parquet
quipu map 1 log.ndjson --types at=timestamp -o log.parquet --as one
if grep -q 'dataset clean revenue/' "$0"; then quipu map 1 sales.csv -o revenue/; fi

# Starts a node and waits for its first line; sets $node.
launch() {
    local ready
    ready=$(mktemp)
    "$@" >"$ready" &
    node=$!
    for _ in {1..1500}; do
        [ ! -s "$ready" ] || return 0
        kill -0 $node || break
        sleep 0.02
    done
    return 1
}

# A master gets a network and a data folder of its own, so that its ports are free; a worker joins the cluster.
until_ready() {
    local line=${1//$HOME\/var\/lib\/quipu/$(mktemp -d)/quipu}
    case $line in
        "quipu worker"*) launch bash -c "unset QUIPU_SECRET_FILE; exec $line" ;;
        *) launch unshare --net bash -c "network; exec $line" ;;
    esac && kill $node && wait $node
}

# Job 16 is scheduled, 15 has failed, the others up to 18 have succeeded. There are schedules and tokens 1 to 4; where commands need
# them, also a worker-2 that has left, and the store of a master that is stopped.
start_cluster() {
    grep -q 'quipu store' "$0" && launch quipu master --data-dir ~/var/lib/quipu --secret-file secret && kill $node && wait $node
    QUIPU_CLUSTER__SHARED_PATHS=$HOME/data,$HOME/srv QUIPU_CLUSTER__OUTPUT_PATHS=$HOME/srv/results \
        launch quipu up --workers 1 --advertise 10.0.0.1 \
        --http 10.0.0.1:7402 --rpc 10.0.0.1:7401 --gossip 10.0.0.1:7400 --data-dir ~/cluster || return
    grep -q worker-2 "$0" && until_ready 'quipu worker --master 10.0.0.1:7401 --node-id worker-2'
    quipu secret token >client.token
    quipu secret ca >client.pem
    { seq 14; echo '1 / 0'; } | quipu submit eval -f - --each
    quipu submit eval 1 --after 1h
    for name in first nightly; do quipu submit sweep x --over x=0:10 --name $name --wait; done
    for name in nightly second third fourth; do
        quipu submit eval 1 --cron @yearly --name $name
        quipu token new $name --role read
    done
    quipu token join >join.token
}

with_cluster() {
    [ -e ~/cluster.log ] || start_cluster >~/cluster.log 2>&1 || { cat ~/cluster.log >&2; exit 1; }
    export QUIPU_CONTEXT=local QUIPU_SECRET_FILE=~/etc/quipu/secret CURL_CA_BUNDLE=$PWD/client.pem
    TOKEN=$(<client.token)
}

without_cluster() { unset QUIPU_CONTEXT; }
