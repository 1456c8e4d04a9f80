/* Chained mode: the pods whose cluster IPs are all translated at the socket.
 *
 * kube-proxy picks a backend only after a packet has left the pod's veth, which
 * is too late for egress rules that select backends. Other pods stay with
 * kube-proxy. */
#pragma once

#include "net.h"

#define POLICY_SOCKETS_MAX 4096
#define ALL_NAMESPACES 0
/* A pod's second key, for programs that know only its interface. No cookie is that large. */
#define LINK_AS_NAMESPACE(ifindex) (~(__u64)(ifindex))

/* Network namespace cookie, or ALL_NAMESPACES, to the subject's interface index. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, POLICY_SOCKETS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u64);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_sockets SEC(".maps");

static __always_inline bool policy_needs_backend(__u64 namespace)
{
	const __u64 all = ALL_NAMESPACES;

	return bpf_map_lookup_elem(&policy_sockets, &namespace) || bpf_map_lookup_elem(&policy_sockets, &all);
}
