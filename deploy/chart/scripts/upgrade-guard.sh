# Prints the pods that are down and that a rollout would not wait for. The controller starts at the highest ordinal, so these
# are the ones below a ready pod that it replaces. Without a quorum there is nothing to protect, and the upgrade may be the repair.
blocking_pods() {
    {
        api "apis/apps/v1/namespaces/$NAMESPACE/statefulsets?fieldSelector=metadata.name=$NAME" &&
            api "api/v1/namespaces/$NAMESPACE/pods?labelSelector=$SELECTOR"
    } | jq -rs '
        def ordinal: .metadata.name | ltrimstr(env.NAME + "-") | tonumber?;
        def ready: .metadata.deletionTimestamp == null and any(.status.conditions[]?; .type == "Ready" and .status == "True");
        ([.[0].items[].spec.replicas, (env.REPLICAS | tonumber)] | min) as $count
        | [.[1].items[] | select(ready and ordinal < $count)]
        | select(2 * length > $count)
        | (map(select(.metadata.annotations["checksum/pod"] != env.CHECKSUM) | ordinal) | max // 0) as $first
        | [range($first)] - map(ordinal)
        | map("\(env.NAME)-\(.)") | join(", ")'
}

while true; do
    down=$(blocking_pods)
    [[ $down ]] || exit 0
    echo "waiting for $down to be ready: replacing another pod now could lose the quorum"
    if ((SECONDS >= TIMEOUT)); then
        echo "nothing was changed. If $down needs this upgrade to start, see 'Upgrade with a pod down' in docs/deploy/kubernetes.md"
        exit 1
    fi
    sleep 3
done
