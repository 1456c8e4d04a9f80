/* Frontends whose connections the proxy accepts at another address.
 *
 * The proxy's addresses are local, which a node port's or a load balancer's cannot be
 * for one port alone. And IPVS and Cilium take every connection to a cluster IP, so
 * such a Service has a shadow address. Either way, the target is an L7 frontend of the
 * same Service. */
#pragma once

#include "l7.h"
#include "lazy_map.h"
#include "net.h"
#include "services.h"

struct l7_target {
	struct ip_addr address;
	__be16 port;
	__u8 pad[2];
};

/* For frontends with FRONTEND_L7_TARGET. The key's cluster is 1 for an external frontend. */
LAZY_MAP(l7_targets, BPF_MAP_TYPE_HASH, BPF_F_NO_PREALLOC, FRONTENDS_MAX, struct frontend_key, struct l7_target);

/* Returns where the proxy accepts a new connection to a frontend, or NULL if the
 * connection must be balanced at L4. */
static __always_inline const struct l7_target *l7_target_of(const struct frontend *f, const struct ip_addr *address,
							    __be16 port, bool external)
{
	struct frontend_key key = { .address = *address, .port = port, .protocol = IPPROTO_TCP, .cluster = external };
	const struct l7_target *target = lazy_lookup(&l7_targets_slot, &key);
	const struct frontend *served;

	if (!target)
		return NULL;
	key.address = target->address;
	key.port = target->port;
	key.cluster = CLUSTER_MESH;
	served = bpf_map_lookup_elem(&frontends, &key);
	/* Another Service may have won the address. */
	return served && served->service == f->service && l7_accepts(served, &target->address, IPPROTO_TCP) ? target
													    : NULL;
}
