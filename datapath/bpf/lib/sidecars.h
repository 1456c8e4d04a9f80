/* Pods whose sockets are not translated, because a proxy inside the pod must see the
 * cluster IP. What leaves such a pod is translated in packets; see nat_pods.h. */
#pragma once

#include "endpoints.h"
#include "net.h"

/* Network namespace cookie to the pod's interface index. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, ENDPOINTS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} sidecars SEC(".maps");

static __always_inline bool has_sidecar(__u64 namespace)
{
	return bpf_map_lookup_elem(&sidecars, &namespace);
}
