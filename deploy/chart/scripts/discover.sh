# Writes the broker's variables that only the Kubernetes API knows.
output=/run/discovered/env
: >$output

if [[ $ZONE_LABEL ]]; then
    zone=$(api "api/v1/nodes/$NODE" | jq -r '.metadata.labels[env.ZONE_LABEL] // ""')
    [[ $zone ]] || echo "node $NODE has no label $ZONE_LABEL: this broker has no zone"
    printf 'export MAINSTEM_CLUSTER_ZONE=%q\n' "$zone" | tee -a $output
fi

while [[ $DISCOVER_ADDRESS ]]; do
    host=${EXTERNAL_HOST//'{index}'/${POD##*-}}
    address=$(api "api/v1/namespaces/$NAMESPACE/services/$POD-kafka" | jq -r --arg node "${host:-$NODE_IP}" '
        if .spec.type == "NodePort" then [$node, .spec.ports[0].nodePort]
        else [(.status.loadBalancer.ingress[0] | .hostname // .ip), .spec.ports[0].port] end
        | select(.[0])
        | if .[0] | contains(":") then "[\(.[0])]:\(.[1])" else "\(.[0]):\(.[1])" end')
    if [[ $address ]]; then
        printf 'export MAINSTEM_KAFKA_EXTERNAL_ADVERTISE=%q\n' "$address" | tee -a $output
        break
    fi
    echo "waiting for the load balancer of Service $POD-kafka"
    sleep 3
done
