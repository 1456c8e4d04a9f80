/* Other clusters' pods at the node ports and host ports that Cilium serves.
 *
 * Cilium does so only on its own devices, and takes such a pod for its node. Our NAT therefore
 * serves these pods from the tunnel, as in CNI mode, and leaves all other clients to Cilium. It does
 * the same at a load balancer's IP, if an answer of sender_questions.h has named such a pod. */
#pragma once

#include "addresses.h"
#include "cilium.h"
#include "endpoints.h"
#include "handover_stage.h"
#include "identity.h"
#include "net.h"
#include "origins.h"
#include "peer_clients.h"
#include "services.h"

enum port_backends {
	PORT_HAS_PODS,
	PORT_HAS_OTHERS, /* Envoy, or only backends in the host's network or outside the cluster: Cilium has their rules */
	PORT_HAS_NONE,
};

/* Until a handover is complete, Cilium's ClusterMesh may carry those pods' packets. */
static __always_inline bool cilium_ports_are_shared(void)
{
	return beside_cilium && !handover;
}

/* Reports whether a packet with a sender is such a pod's. */
static __always_inline bool bypasses_cilium(__u32 sender)
{
	return cilium_ports_are_shared() && (is_peer_pod(sender) || (sender & SENDER_CLAIMED));
}

/* Reports whether the cluster's own load balancer may take a sender's connections to a frontend. */
static __always_inline bool frontend_delegates(const struct frontend *f, __u32 sender)
{
	return (f->flags & FRONTEND_DELEGATES) && !bypasses_cilium(sender);
}

/* Not inlined, to keep its map keys out of the deepest calls. */
static __noinline bool is_pod_backend(const struct backend *backend)
{
	const struct address *address;

	if (endpoint_lookup(&backend->address))
		return true;
	address = address_lookup(&backend->address);
	return address && !identity_is_reserved(address->identity);
}

struct pod_search {
	struct slot_key slot;
	__u32 active;
	__u32 start;
	__u32 found;
};

/* The bpf_loop callback for one slot. The quarantined slots come last. */
static long port_try_slot(__u32 attempt, struct pod_search *search)
{
	const struct backend *backend;
	const __u32 *number;

	search->slot.index = attempt < search->active ? (search->start + attempt) % search->active : attempt;
	number = lazy_lookup(&slots_slot, &search->slot);
	backend = number ? backend_of(search->slot.service, number) : NULL;
	if (!backend || !is_pod_backend(backend))
		return 0;

	search->found = *number;
	return 1;
}

/* Returns the number of one of a Service's backends that is a pod of this cluster, or 0. The same
 * start gives the same pod. */
__noinline __u32 port_find_pod(__u32 service, __u32 start)
{
	struct pod_search search = { .slot = { .service = service, .group = GROUP_LOCAL }, .start = start };
	const struct service *s = bpf_map_lookup_elem(&services, &search.slot.service);

	if (!s)
		return 0;
	search.active = s->count[GROUP_LOCAL];
	bpf_loop(search.active + s->quarantined[GROUP_LOCAL], port_try_slot, &search, 0);
	return search.found;
}

/* Returns the enum port_backends of a frontend. One pod decides, because Cilium could choose it. */
static __always_inline enum port_backends port_backends_of(const struct frontend *f)
{
	const struct service *s = service_of(f);

	if (f->flags & FRONTEND_ROUTED)
		return PORT_HAS_OTHERS;
	if (!s || !service_has_backends(f))
		return PORT_HAS_NONE;
	if (!s->count[GROUP_LOCAL] && !s->quarantined[GROUP_LOCAL])
		return PORT_HAS_PODS;
	return port_find_pod(f->service, 0) ? PORT_HAS_PODS : PORT_HAS_OTHERS;
}

/* Returns SENDER_CLAIMED if our NAT must serve a packet from the network, and otherwise 0. An unknown
 * pod counts too, because it matches every deny selector. */
__noinline int claim_from_cilium(struct __sk_buff *skb, const struct frontend *f)
{
	const __u32 pod = senders_are_asked() ? origin_sender(origin_get(skb)) : 0;
	const __u32 identity = identity_of(pod);

	if (!f || !pod || (identity && !is_peer_pod(identity)))
		return 0;
	return port_backends_of(f) == PORT_HAS_OTHERS ? 0 : SENDER_CLAIMED;
}
