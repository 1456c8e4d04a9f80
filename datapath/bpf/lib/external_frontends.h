/* Frontends for external clients: node ports and external IPs. */
#pragma once

#include "net.h"
#include "services.h"

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, FRONTENDS_MAX);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct frontend_key);
	__type(value, struct frontend);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} outside_frontends SEC(".maps");

/* Nonzero once the node has had an external frontend. Until then, packets skip the NAT
 * lookups. It is never cleared, because connections may outlive their frontend. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} outside_used SEC(".maps");

static __always_inline bool outside_is_used(void)
{
	const __u32 zero = 0;
	const __u32 *used = bpf_map_lookup_elem(&outside_used, &zero);

	return used && *used;
}

static __always_inline const struct frontend *outside_lookup(const struct ip_addr *address, __be16 port, __u8 protocol)
{
	struct frontend_key key = {
		.address = *address,
		.port = port,
		.protocol = protocol,
		.cluster = CLUSTER_MESH,
	};

	return bpf_map_lookup_elem(&outside_frontends, &key);
}
