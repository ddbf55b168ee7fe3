# shellcheck shell=bash
# Functions for the commands of the workloads.
export PATH=/usr/bin:/usr/sbin:/bin:/opt/conda/bin:/usr/lib/postgresql/15/bin PYTHONPATH=/opt/python:/apps PYTHONUNBUFFERED=1

# The runner creates the file $GATE when the client may begin.
await_gate() { until [[ -e $GATE ]]; do sleep 1; done; }

# call URL [FLAG...]
call() {
    local status
    status=$(curl -sS -m 60 -o /dev/null -w '%{http_code}' --cacert /apps/ca.crt "$@" 2>&1)
    if [[ $status == 200 ]]; then echo "ok curl:$1"; else echo "failed curl:$1 ${status//$'\n'/ }"; fi
}

# visit URL...: calls each URL through the gateway, again and again.
visit() { while sleep 4; do for url; do call "$url" --connect-to "::$GATEWAY:"; done; done; }

# What every public gateway gets: unknown names and paths, the wrong protocol, and connections without a request.
stray() {
    local curl="curl -sk -m 5 -o /dev/null --connect-to ::$GATEWAY:" command
    while :; do
        for command in "$curl https://other.example/" "$curl https://shop.day.example/old.php" "$curl http://other.example/" \
            "$curl http://shop.day.example:443/" "$curl -0 http://other.example/" "$curl --no-insecure --cacert /apps/expired.crt https://shop.day.example/" \
            "nc -w 1 $GATEWAY 443"; do
            $command </dev/null
            echo "noise $? $command"
            sleep 5
        done
    done
}

# check_servers HTTPS POSTGRES MEMCACHED: makes calls that work, but whose connections resemble those that fail.
check_servers() {
    local url=https://secure.day.example/
    while :; do
        call "$url" --connect-to "::$1:8443" -H 'Connection: close' --tls-max 1.2
        # The database `app` does not exist, so PostgreSQL answers with an error.
        if /usr/lib/postgresql/15/bin/pg_isready -t 30 -q -h "$2"; then echo "ok pg_isready"; else echo "failed pg_isready"; fi
        { printf 'version\r\nquit\r\n' >&0; cat; } <>"/dev/tcp/$3/11211" >/dev/null
        python3 /apps/idle.py "$1" 8443
    done
}

# Runs nginx with $CONFIG as its http block.
web_server() {
    echo "daemon off; pid /tmp/nginx.pid; error_log stderr; events {} http { access_log off; $CONFIG }" >/tmp/nginx.conf
    exec nginx -e stderr -c /tmp/nginx.conf
}

# call_through_nginx DIRECTIVES: runs nginx with these directives for all paths, and calls it again and again.
call_through_nginx() {
    CONFIG="server { listen 127.0.0.1:8080; location / { proxy_http_version 1.1; $1 } }" web_server &
    while sleep 2; do call http://127.0.0.1:8080/; done
}

java_client() { exec java -Xmx96m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC --enable-native-access=ALL-UNNAMED -cp '/opt/jars/*' /apps/Client.java "$@"; }

api() { exec python3 -m gunicorn --bind 0.0.0.0:8000 --timeout 120 "$@" api:app; }

database() {
    initdb -D /tmp/data --no-sync --no-locale -E UTF8 -A trust >/dev/null && echo 'host all all all trust' >>/tmp/data/pg_hba.conf
    exec postgres -D /tmp/data -k /tmp -h 0.0.0.0 -c shared_buffers=16MB -c jit=off "$@"
}

queue() { exec redis-server --protected-mode no --save '' --bind 0.0.0.0 "$@"; }
