# api PATH: prints an object of the Kubernetes API.
api() {
    local host=$KUBERNETES_SERVICE_HOST credentials=/run/kubernetes-api
    [[ $host != *:* ]] || host="[$host]"
    echo "Authorization: Bearer $(<$credentials/token)" |
        curl --silent --show-error --fail --noproxy '*' --max-time 20 --retry 5 --retry-all-errors \
            --cacert $credentials/ca.crt --header @- "https://$host:$KUBERNETES_SERVICE_PORT/$1"
}
