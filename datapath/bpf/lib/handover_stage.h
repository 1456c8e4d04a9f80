/* How much of the traffic between clusters has been taken over from Cilium's ClusterMesh. */
#pragma once

#include "addresses.h"
#include "alias_ranges.h"
#include "net.h"

/* Set if ClusterMesh may be running. Otherwise the verifier removes all of the handover. */
volatile const __u8 handover = 0;

/* Each stage adds to the connections that take our tunnel. */
enum handover_stage {
	HANDOVER_SERVICES, /* those whose backend we have chosen */
	HANDOVER_NEW, /* all new ones */
	HANDOVER_OPEN, /* also open ones, and protocols other than TCP and UDP */
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} handover_stage SEC(".maps");

static __always_inline bool handover_reached(enum handover_stage wanted)
{
	const __u32 zero = 0;
	const __u32 *stage = bpf_map_lookup_elem(&handover_stage, &zero);

	return stage && *stage >= wanted;
}

__noinline int is_real_peer_pod(const struct ip_addr *a)
{
	const struct address *address = a ? address_lookup(a) : NULL;
	const struct range *range;

	if (!address || address->owner == numbered_cluster)
		return false;
	range = range_lookup(address->owner, VIEW_REAL, a);
	/* A new peer's pods may be written before its ranges. */
	return !range || (range->shared && ip_addr_equal(&range->alias.local, &range->alias.real));
}

/* Reports whether ClusterMesh may reach an address too. Aliases and pod-side addresses
 * mean nothing to it. */
static __always_inline bool in_both_meshes(const struct ip_addr *a)
{
	return handover && is_real_peer_pod(a);
}
