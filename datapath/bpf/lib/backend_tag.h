/* Tells a pod's node which backend replies at this node's node port or host port.
 *
 * That node has evaluated the pod's egress rules for a connection to this one, and knows neither
 * its host ports nor a peer's node ports. With the tag of pod_tag.h in each SYN-ACK and datagram,
 * it applies the rules that deny the backend; see backend_is_denied in policy_backends.h. */
#pragma once

#include "addresses.h"
#include "client_relay.h"
#include "endpoints.h"
#include "identity.h"
#include "l7.h"
#include "nat_packet.h"
#include "net.h"
#include "nodes.h"
#include "peer_scope.h"
#include "protocols.h"
#include "services.h"
#include "socket_backends.h"

/* The proxy's backends are an unknown pod if a group has this many: proxiedBackends in Go. */
#define BACKENDS_COMPARED 32

static __always_inline bool reply_names_backend(const struct nat_packet *n)
{
	return n->ports && !n->quoted && (n->tuple.protocol == IPPROTO_UDP || (n->flags & TCP_SYN));
}

/* Tags a pod's reply that nat_reply has translated, for a node. Returns 0 on success.
 * Invalidates packet pointers. */
__noinline int backend_tag_write(struct __sk_buff *skb, const struct node *node)
{
	const struct nat_work *work = nat_scratch();
	const struct address *address;
	const struct endpoint *ep;
	const struct nat_tuple *t;

	if (!work || !node || !reply_names_backend(&work->packet))
		return 0;
	t = &work->packet.tuple;
	ep = endpoint_lookup(&t->src);
	if (ep)
		return pod_tag_write(skb, node, ep->identity, &t->src, t->sport);

	address = address_lookup(&t->src);
	if (!address || address->identity == IDENTITY_REMOTE_NODE)
		return 0;
	/* A peer with a scope learns nothing about a third cluster. */
	if (address->owner != own_cluster && address->owner != node->cluster && peer_is_scoped(node->cluster))
		return pod_tag_write(skb, node, 0, NULL, t->sport);
	return pod_tag_write(skb, node, address->identity, &t->src, t->sport);
}

/* Folds a group of a Service's backends into work->to, which has one of them, and into
 * work->sender, which has the identity that all share or else 0. Returns 0. */
__noinline int backends_compare(__u32 service, __u32 group)
{
	struct slot_key slot = { .service = service, .group = group };
	struct nat_work *work = nat_scratch();

	if (!work)
		return 0;
	for (int i = 0; i < BACKENDS_COMPARED; i++, slot.index++) {
		const __u32 *number = lazy_lookup(&slots_slot, &slot);
		const struct backend *backend = number ? lazy_lookup(&backends_slot, number) : NULL;
		__u32 identity;

		if (!backend)
			return 0;
		identity = backend_identity(&backend->address);
		if (work->to.dport && identity != work->sender)
			break;
		work->sender = identity;
		work->to.dst = backend->address;
		work->to.dport = backend->port;
	}
	work->sender = 0;
	return 0;
}

/* Sets work->sender and work->to as backends_compare does, for all backends of the proxy's TCP port. The proxy
 * chooses one per request, so that is an unknown pod unless all have one identity. Returns false if the
 * proxy has no such port. */
static __always_inline bool proxy_backends_compare(struct nat_work *work, const struct ip_addr *address, __be16 port)
{
	const struct frontend *frontend = frontend_lookup(address, port, IPPROTO_TCP);

	if (!frontend || !frontend_is_l7(frontend, IPPROTO_TCP))
		return false;

	work->sender = 0;
	work->to.dport = 0;
	backends_compare(frontend->service, GROUP_LOCAL);
	backends_compare(frontend->service, GROUP_REMOTE);
	if (frontend->flags & FRONTEND_ROUTED)
		work->sender = 0;
	if (!work->to.dport)
		work->to.dport = port;
	return true;
}

/* Like backend_tag_write, for the proxy's reply that nat_host_reply has translated. */
__noinline int proxy_tag_write(struct __sk_buff *skb, const struct node *node)
{
	struct nat_work *work = nat_scratch();
	const struct nat_tuple *t;

	if (!work || !reply_names_backend(&work->packet))
		return 0;
	t = &work->packet.tuple;
	if (t->protocol != IPPROTO_TCP || !proxy_backends_compare(work, &t->src, t->sport))
		return 0;
	return pod_tag_write(skb, node, work->sender, work->sender ? &work->to.dst : NULL, work->to.dport);
}
