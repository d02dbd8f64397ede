# A Kubernetes cluster of containers, with a load balancer and clients behind a router. Shared by the Helm scenarios.
# shellcheck shell=bash
# shellcheck source=tests/deploy/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

GUIDE=docs/guide/kubernetes.md
CHART=deploy/helm/tidings
VERSION=$(sed -n 's/^version: //p' $CHART/Chart.yaml)
REPOSITORY=registry.example.org/tidings
export KUBECONFIG=$WORK/kubeconfig HELM_CACHE_HOME=$WORK/cache KUBECACHEDIR=$WORK/cache

# Runs a command on the operator's machine, which is the router.
operator() { ip netns exec "$ROUTER" env --chdir "$WORK" "$@"; }
kubectl() { operator kubectl "$@"; }
helm() { operator helm "$@"; }
helm3() { operator "$TOOLS/helm3/bin/helm" "$@"; }
tidings() { kubectl exec "tidings-$(($1 - 1))" -c tidings -- tidings "${@:2}" </dev/null; }
client() { ip netns exec "$CLIENTS" env --chdir "$WORK" "$@"; }

# Shows the pods, the ends of their logs and their failed requests, because the cluster is gone after a failure.
explain_failure() {
    local namespace pod
    kubectl get pod --all-namespaces --output wide
    kubectl get pod --all-namespaces --no-headers | while read -r namespace pod _; do
        kubectl --namespace "$namespace" logs "$pod" --all-containers --prefix --tail 15
        kubectl --namespace "$namespace" logs "$pod" --previous --prefix --tail 15 2>/dev/null
        kubectl --namespace "$namespace" exec "$pod" -c tidings -- tidings trace --failed --since 5m </dev/null
    done
}
trap '(($? == 0)) || explain_failure || true; clean_up' EXIT

# Prints a code block of the guide: block LANGUAGE HEADING [NUMBER]
block() {
    awk -v fence="\`\`\`$1" -v heading="$2" -v wanted="${3:-1}" '
        /^```/ { is_code = !is_code; is_wanted = $0 == fence && section == heading && ++count == wanted; next }
        !is_code && sub(/^#+ /, "") { section = $0 }
        is_wanted { print; is_found = 1 }
        END { exit !is_found }' "$GUIDE"
}

# Runs the commands of a console block, after editing them with sed: guide HEADING [NUMBER [SED_SCRIPT]]
guide() {
    local script
    script=$(block console "$1" "${2:-1}" | sed -n 's/^\$ //p; t; /^    /p' | sed "${3:-}")
    operator bash -exo pipefail -c "${script:?the guide lacks this block}" </dev/null
}

# Makes an image available to the nodes that start later, under a tag of REPOSITORY: add_image IMAGE TAG
add_image() {
    docker tag "$1" "$REPOSITORY:$2"
    images+=("$REPOSITORY:$2")
}

# Prints a PersistentVolume: volume NAME STORAGE_CLASS FIELDS
volume() {
    echo "---
        {apiVersion: v1, kind: PersistentVolume, metadata: {name: $1},
         spec: {capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], storageClassName: $2, $3}}"
}

# There is no provisioner. A volume is never bound twice, so a new claim gets an empty one. Those of the default class,
# `network`, are in a folder that all nodes share, so they can follow a pod.
add_storage() {
    local number
    install -d -o 65532 -g 65532 "$WORK"/volumes/{1..40}
    {
        echo "---
            {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
             metadata: {name: network, annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}}"
        echo "---
            {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
             metadata: {name: local}, volumeBindingMode: WaitForFirstConsumer}"
        for number in {1..40}; do volume "network-$number" network "hostPath: {path: /mnt/volumes/$number}"; done
    } | kubectl create -f - >/dev/null
}

add_local_volumes() {
    local number node="{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node$1]}]}"
    on "$1" mkdir /var/kubernetes/volume{1..3}
    for number in {1..3}; do
        volume "node$1-$number" local \
            "local: {path: /var/kubernetes/volume$number}, nodeAffinity: {required: {nodeSelectorTerms: [$node]}}"
    done | kubectl create -f - >/dev/null
}

create_node() {
    docker create --name "$PREFIX-host$1" --hostname "node$1" --init "${HOST_OPTIONS[@]}" --tmpfs /run:exec \
        --sysctl net.ipv6.conf.all.disable_ipv6=0 --sysctl net.ipv6.conf.all.forwarding=1 \
        --security-opt systempaths=unconfined --volume /var/kubernetes --volume "$TOOLS/deploy:/opt/kubernetes:ro" \
        --volume "$PWD:/tidings:ro" --volume "$WORK:/mnt" "$HOST_IMAGE" /tidings/tests/deploy/kubernetes-node "$1" >/dev/null
}

# The pods of host N have the networks 10.80.N.0/24 and fd80:N::/64.
power_on() {
    docker start "$PREFIX-host$1" >/dev/null
    plug_in "$1"
    ip -n "$ROUTER" -batch - <<<"route add 10.80.$1.0/24 via 10.78.$1.2
        route add fd80:$1::/64 via fd78:$1::2"
}

# The cable goes first, so that the node cannot close its connections.
power_off() {
    ip -n "$ROUTER" link delete "host$1"
    docker kill "$PREFIX-host$1" >/dev/null
}

# Usage: add_workers NUMBER...
add_workers() {
    local number
    for number; do
        create_node "$number"
        power_on "$number"
        add_local_volumes "$number"
    done
    for number; do
        wait_until "node$number is ready" kubectl wait --for condition=Ready "node/node$number"
    done
}

# Clients have the addresses 10.79.0.2, fd79::2 and 11.0.0.0/8. The router silently drops what it cannot deliver.
start_network() {
    start_router
    ip netns add "$CLIENTS"
    ip -n "$ROUTER" -batch - <<<"link add clients type veth peer name eth0 netns $CLIENTS
        addr add 10.79.0.1/24 dev clients
        addr add fd79::1/64 dev clients nodad
        link set clients up
        route add 11.0.0.0/8 via 10.79.0.2
        route add blackhole default"
    ip -n "$CLIENTS" -batch - <<<"addr add 10.79.0.2/24 dev eth0
        addr add fd79::2/64 dev eth0 nodad
        link set eth0 up
        link set lo up
        route add local 11.0.0.0/8 dev lo
        route add default via 10.79.0.1
        route add ::/0 via fd79::1"
}

start_control_plane() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" >"$WORK/tokens.csv"
    {
        kubectl config set-cluster test --server https://10.78.9.2:6443 --certificate-authority certificates/apiserver.crt
        kubectl config set-credentials admin --token "$token"
        kubectl config set-context test --cluster test --user admin
        kubectl config use-context test
    } >/dev/null
    create_node 9
    power_on 9
    wait_until "the control plane is ready" kubectl get serviceaccount default
}

# Starts the control plane, the load balancer and the given workers.
start_kubernetes() {
    extract_binary
    ln -s "$PWD/deploy" "$WORK/deploy"
    add_image "$CLUSTER_IMAGE" "$VERSION"
    docker run --rm --network none "$HOST_IMAGE" tar -c -C /usr bin/busybox |
        docker import --change 'ENTRYPOINT ["/bin/busybox", "sleep", "inf"]' - localhost/pause:1 >/dev/null
    docker save --output "$WORK/images.tar" localhost/pause:1 "${images[@]}"
    docker image rm localhost/pause:1 "${images[@]}" >/dev/null

    start_network
    start_control_plane
    add_storage
    ip netns exec "$ROUTER" python3 tests/deploy/load_balancer.py "$WORK" &
    add_workers "$@"
}

# Prints the Kubernetes nodes of the running pods, one line for each pod.
pod_nodes() {
    kubectl get pod --selector app.kubernetes.io/name=tidings --field-selector status.phase=Running \
        --output 'jsonpath={range .items[*]}{.spec.nodeName}{"\n"}{end}' | sort
}
