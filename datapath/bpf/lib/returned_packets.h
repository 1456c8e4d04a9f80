/* Packets of other clusters for a server of the node itself, such as the kubelet.
 *
 * The tunnel must not take them past the network's firewalls, but only the receiver knows which
 * ports those are. So it returns such a packet, and the pod's node sends it over its own network.
 * Where no network leads to the node's address, the packet is dropped. A host policy's rule for
 * the sender precedes both; see host_firewall.h. */
#pragma once

#include "addresses.h"
#include "attempt_replies.h"
#include "drops.h"
#include "endpoints.h"
#include "host_access.h"
#include "identity.h"
#include "nat_packet.h"
#include "net.h"
#include "nodes.h"
#include "peer_scope.h"
#include "pmtu.h"
#include "policy_call.h"
#include "policy_programs.h"
#include "reject.h"
#include "returned_flows.h"
#include "tunnel.h"
#include "verdict.h"

/* The VNI of a returned packet. Like INTERCEPT_VNI, it is no pod's identity. */
#define RETURNED_VNI 254

/* A returned packet has its addresses swapped, so that the pod's is translated from its alias
 * like any destination. That changes no checksum. Leaves the former headers in work->headers. */
static __always_inline bool swap_addresses(struct __sk_buff *skb, struct nat_work *work)
{
	struct nat_addresses *swapped = &work->packet.outer;

	if (!packet_parse(skb, &work->headers))
		return false;
	swapped->src = work->headers.dst;
	swapped->dst = work->headers.src;
	return nat_store_addresses(skb, work->headers.version, ETH_HLEN, swapped, 0);
}

/* Sends a packet back to its pod's node. Returns 0 or an enum drop_reason. */
__noinline int return_prepare(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	const struct address *pod;
	const struct node *node;

	if (!work || !swap_addresses(skb, work) || !nat_replace_source_mac(skb))
		return DROP_MALFORMED;
	pod = address_lookup(&work->headers.src);
	node = pod ? node_lookup(&pod->tunnel) : NULL;
	if (!node)
		return DROP_NO_NODE;
	return tunnel_prepare(skb, node, RETURNED_VNI,
			      tunnel_can_fragment(node) && segment_len(skb, &work->headers) > node->mtu);
}

/* Returns or drops a server's packet, according to its enum server_flag. */
static __always_inline int turn_away(struct __sk_buff *skb, __u32 flags)
{
	const int reason = flags & SERVER_RETURNABLE ? return_prepare(skb) : DROP_HOST_CLOSED;

	return reason ? drop(skb, reason, INGRESS) : bpf_redirect(tunnel_ifindex, 0);
}

/* Returns the verdict on a node's packet to an address of this one, or PASS if it is for the mesh. */
static __always_inline int guard_host(struct __sk_buff *skb, const struct node *node, __u32 sender)
{
	__u32 flags = SERVER_ASKED;
	enum host_path path;
	bool scoped;

	if (!host_is_limited(node))
		return PASS;
	path = host_path_of(node);
	if (path != PATH_TUNNEL_ONLY && (node->flags & NODE_LIMITED) && !identity_is_reserved(sender))
		flags |= SERVER_RETURNABLE;

	switch (host_access_of(skb, node->cluster, flags & SERVER_RETURNABLE ? path : PATH_TUNNEL_ONLY)) {
	case HOST_OPEN:
		return PASS;
	case HOST_HIDDEN:
		return drop(skb, DROP_SCOPE_DESTINATION, INGRESS);
	case HOST_REFUSED:
		record_drop(skb, DROP_NO_BACKEND, INGRESS);
		return reject_packet(skb) ? reject_through_tunnel(skb, IDENTITY_REMOTE_NODE) : TC_ACT_SHOT;
	case HOST_UNKNOWN:
		flags &= ~SERVER_RETURNABLE;
	}

	/* Under a scope, only a rule for pods counts. Policies cannot tell the peer's nodes from ours. */
	scoped = peer_is_scoped(node->cluster);
	if (!scoped && path == PATH_TUNNEL_ONLY)
		flags |= SERVER_ANY_RULE;
	if (!scoped || !identity_is_reserved(sender))
		host_policy_call(skb, INGRESS, sender | flags);
	return turn_away(skb, flags);
}

/* Restores a returned packet. Returns false if that fails. */
__noinline int return_restore(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();

	return work && swap_addresses(skb, work);
}

/* Passes a restored packet to its pod's program again, after its policies. */
static __always_inline int resend_from_pod(struct __sk_buff *skb, const struct endpoint *src)
{
	endpoint_set_flag(src, ENDPOINT_RETURNED);
	returned_flow_add(skb);

	skb->cb[CB_ALLOWED_PEER] = PEER_RETURNED;
	return as_from_pod(skb, src, MARK_ALLOWED);
}
