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
	PORT_HAS_OTHERS, /* in the host's network or outside the cluster, where only Cilium has policies */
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

static __noinline const struct backend *first_backend(__u32 service, __u32 group)
{
	const struct slot_key slot = { .service = service, .group = group };
	const __u32 *number = bpf_map_lookup_elem(&slots, &slot);

	return number ? bpf_map_lookup_elem(&backends, number) : NULL;
}

/* Returns the enum port_backends of a Service. Its first backend stands for all. */
__noinline int port_backends_of(__u32 service)
{
	const struct backend *backend = first_backend(service, GROUP_LOCAL);
	const struct address *address;

	if (!backend)
		return first_backend(service, GROUP_REMOTE) ? PORT_HAS_PODS : PORT_HAS_NONE;
	if (endpoint_lookup(&backend->address))
		return PORT_HAS_PODS;

	address = address_lookup(&backend->address);
	return address && !identity_is_reserved(address->identity) ? PORT_HAS_PODS : PORT_HAS_OTHERS;
}

/* Returns SENDER_CLAIMED if our NAT must serve a packet from the network, and otherwise 0. An unknown
 * pod counts too, because it matches every deny selector. */
__noinline int claim_from_cilium(struct __sk_buff *skb, __u32 service)
{
	const __u32 pod = senders_are_asked() ? origin_sender(origin_get(skb)) : 0;
	const __u32 identity = identity_of(pod);

	if (!pod || (identity && !is_peer_pod(identity)))
		return 0;
	return port_backends_of(service) == PORT_HAS_OTHERS ? 0 : SENDER_CLAIMED;
}
