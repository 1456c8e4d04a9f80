/* What comes out of the tunnel, and what this node's own processes send into it: tc ingress and egress on
 * the VXLAN device. */
#include "lib/addressee.h"
#include "lib/addresses.h"
#include "lib/aliases.h"
#include "lib/balance.h"
#include "lib/drops.h"
#include "lib/echo.h"
#include "lib/endpoints.h"
#include "lib/flowtrack.h"
#include "lib/gateway.h"
#include "lib/identity.h"
#include "lib/moves.h"
#include "lib/mss.h"
#include "lib/natanswer.h"
#include "lib/net.h"
#include "lib/nodes.h"
#include "lib/outside.h"
#include "lib/podside.h"
#include "lib/relay.h"
#include "lib/toobig.h"
#include "lib/tunnel.h"
#include "lib/wireguard.h"

/* Not 0: only the node's own sockets and attached pods may send into the tunnel. */
volatile const __u8 no_transit = 0;

/* Tells whether a packet came the way that its node is to be reached: from its address on the underlay, or out of WireGuard from
 * one of its tunnel addresses, each of which WireGuard binds to a key of the node. */
static __always_inline bool came_by_its_way(const struct __sk_buff *skb, const struct node *node, const struct ip_addr *sender)
{
	const bool in_wireguard = is_out_of_wireguard(skb);
	const bool on_underlay = ip_addr_equal(sender, &node->address);

	if (node->flags & NODE_EITHER)
		return on_underlay != in_wireguard;
	switch (node->mode) {
	case NODE_PLAIN:
		return on_underlay && !in_wireguard;
	case NODE_WIREGUARD:
		return !on_underlay && in_wireguard;
	default:
		return false;
	}
}

/* Returns the entry of an address in a node's pod ranges, or NULL if it is in none: that of a pod or, for a pod that is new and for the node itself, of the
 * range, which is written with the node. */
static __always_inline const struct address *in_pod_range(const struct node *node, const struct ip_addr *a)
{
	const struct address *address = address_lookup(a);

	if (!address || address->kind != ADDRESS_REMOTE || address->identity == IDENTITY_REMOTE_NODE || !ip_addr_equal(&address->tunnel, &node->address))
		return NULL;
	return address;
}

/* Tells whether an address is one of a node's own on the pods' side: in its pod ranges, but no pod's. */
static __always_inline bool is_own_pod_side(const struct node *node, const struct ip_addr *a)
{
	const struct address *address = in_pod_range(node, a);

	return address && !address->identity;
}

/* Tells whether an address is one at which a node itself is reached. */
static __always_inline bool is_of_node(const struct node *node, const struct ip_addr *a)
{
	const struct address *address;

	if (ip_addr_equal(a, &node->address))
		return true;
	address = address_lookup(a);
	return address && address->kind == ADDRESS_REMOTE && address->identity == IDENTITY_REMOTE_NODE && ip_addr_equal(&address->tunnel, &node->address);
}

/* Tells whether a node may send from an address in the name of one of its cluster's pods. */
static __always_inline bool is_nodes_pod(const struct node *node, __u32 identity, const struct ip_addr *a)
{
	const struct address *address = in_pod_range(node, a);

	if (!(node->flags & NODE_NUMBERED) || (address && (!address->identity || address->identity == identity)))
		return address;
	return address_learn(&node->address, a, identity, false) || address;
}

/* Tells whether a node may send a packet as identity: as its own cluster's from its pod ranges, or as itself. For its own processes its
 * proxy does that by TCP from the pods' side, and what clients from outside send comes from there too. */
static __always_inline bool may_send_as(const struct node *node, __u32 identity, const struct packet *p)
{
	if (identity == IDENTITY_HOST || identity == IDENTITY_REMOTE_NODE)
		return is_of_node(node, &p->src) ||
		       (identity == IDENTITY_REMOTE_NODE && p->protocol == IPPROTO_TCP && is_own_pod_side(node, &p->src));
	if (identity == IDENTITY_INGRESS)
		return is_of_node(node, &p->src) || is_own_pod_side(node, &p->src);
	if (identity == IDENTITY_WORLD)
		return is_own_pod_side(node, &p->src);
	return identity_cluster(identity) == node->cluster && !identity_is_reserved(identity & 0xffff) && is_nodes_pod(node, identity, &p->src);
}

/* Leaves a packet to this node's sockets, if its policies admit it. */
static __always_inline int to_host(struct __sk_buff *skb, __u32 sender)
{
	flow_received(skb, IDENTITY_HOST, sender);
	return forwarded(skb, INGRESS, node_judge(skb, INGRESS, sender));
}

static __always_inline int echo_send_back(struct __sk_buff *skb, const struct packet *p, struct echo *echo, const struct node *asker)
{
	int reason;

	if (!echo_turn_round(skb, p, echo))
		return drop(skb, DROP_NO_TUNNEL, EGRESS);
	reason = tunnel_prepare(skb, asker, IDENTITY_REMOTE_NODE, false);
	if (reason)
		return drop(skb, reason, EGRESS);
	return bpf_redirect(tunnel_ifindex, 0);
}

/* An echo that a node has sent as itself to this one: it ends here. What is none is left to the stack if it is to the address
 * on the underlay. To the one on the pods' side there is nothing else, and the sender must be where the address map has the source, which is
 * where the answer goes. */
static __always_inline int to_this_node(struct __sk_buff *skb, const struct packet *p, const struct node *sender, bool pod_side)
{
	const struct address *src = NULL;
	struct echo echo;

	if (pod_side) {
		src = address_lookup(&p->src);
		if (!src || src->kind != ADDRESS_REMOTE || !ip_addr_equal(&src->tunnel, &sender->address))
			return drop(skb, DROP_FOREIGN_IDENTITY, INGRESS);
	}
	switch (echo_parse(skb, p, !pod_side, &echo)) {
	case ECHO_REQUEST:
		return echo_send_back(skb, p, &echo, sender);
	case ECHO_REPLY:
		echo_answered(sender, &echo);
		return TC_ACT_SHOT; /* It has arrived, so it counts as no drop. */
	default:
		if (!pod_side)
			return to_host(skb, IDENTITY_REMOTE_NODE);
		if (p->protocol == IPPROTO_UDP && !src->identity && move_receive(skb, &sender->address, sender->cluster))
			return TC_ACT_SHOT;
		return drop(skb, DROP_NO_ENDPOINT, INGRESS);
	}
}

SEC("tc")
int from_overlay(struct __sk_buff *skb)
{
	const struct endpoint *dst;
	const struct node *node;
	struct ip_addr sender;
	__u32 identity;
	struct packet p;
	int verdict;

	if (!tunnel_get_key(skb, &sender, &identity))
		return drop(skb, DROP_NO_TUNNEL_KEY, INGRESS);
	node = node_lookup(&sender);
	if (!node)
		return drop(skb, DROP_UNKNOWN_NODE, INGRESS);
	if (!came_by_its_way(skb, node, &sender))
		return drop(skb, DROP_CLEARTEXT, INGRESS);
	if (is_out_of_wireguard(skb)) {
		/* They have served. */
		skb->priority = 0;
		skb->mark = 0;
	}
	if (!packet_is_ip(skb))
		return drop(skb, DROP_NOT_IP, INGRESS);
	/* The inner Ethernet addresses are meaningless, so the kernel took the packet for another host's. */
	if (skb->pkt_type != PACKET_HOST)
		bpf_skb_change_type(skb, PACKET_HOST);
	if (!alias_to_local(skb, node) || !packet_parse(skb, &p))
		return drop(skb, DROP_MALFORMED, INGRESS);
	if (identity == IDENTITY_REMOTE_NODE && ip_addr_is(&p.dst, &pod_side_address) && !is_of_node(node, &p.src))
		return to_this_node(skb, &p, node, true);
	if (!may_send_as(node, identity, &p))
		return drop(skb, DROP_FOREIGN_IDENTITY, INGRESS);
	if (p.mac[0] == CLIENT_TAG && node->cluster != own_cluster)
		client_verify(skb, node->cluster, identity);

	mss_clamp(skb, &p, node->mtu);
	dst = endpoint_lookup(&p.dst);
	if (dst && numbered_cluster && !addressee_is(skb, dst->ifindex, dst->identity))
		return drop(skb, DROP_MOVED, INGRESS);
	if (dst)
		return endpoint_deliver(skb, &p, dst, identity, INGRESS);
	if (is_pod_side(&p.dst)) {
		if (nat_answer(skb, &p, INGRESS, &verdict))
			return verdict;
		if (!is_answer(skb, &p))
			return drop(skb, DROP_NO_ENDPOINT, INGRESS);
		flow_received(skb, IDENTITY_HOST, identity);
		return forwarded(skb, INGRESS, PASS);
	}
	if (!ip_addr_is(&p.dst, &node_address) && !ip_addr_is(&p.dst, &node_other))
		return drop(skb, DROP_NO_ENDPOINT, INGRESS);
	/* Only a node as itself: what a pod sends is never taken for an echo. */
	if (identity == IDENTITY_REMOTE_NODE)
		return to_this_node(skb, &p, node, false);
	return outside_is_used() && balance(skb, &p, true, identity, &verdict) ? verdict : to_host(skb, identity);
}

/* Returns the identity of the gateway proxy's packets to a node. An earlier release
 * gets the least privileged one that it accepts: world, or this node for responses
 * from one of its addresses. */
static __always_inline __u32 gateway_identity(struct __sk_buff *skb, const struct packet *p, const struct node *to)
{
	if (to && (to->flags & NODE_GATEWAYS))
		return IDENTITY_INGRESS;
	return !is_pod_side(&p->src) && is_answer(skb, p) ? IDENTITY_REMOTE_NODE : IDENTITY_WORLD;
}

/* Returns who has sent a packet that does not come from a pod's program: this node, or in whose name its proxy has. */
static __always_inline __u32 sender_identity(struct __sk_buff *skb, const struct packet *p)
{
	const __u32 identity = is_pod_side(&p->src) ? identity_take_tag(skb) : 0;

	return identity_is_reserved(identity) && identity != IDENTITY_WORLD ? IDENTITY_REMOTE_NODE : identity;
}

/* Counts what this node's sockets send, for themselves or in the name of a proxy's client. */
static __always_inline void note_own(struct __sk_buff *skb, const struct packet *p, const struct address *dst, __u32 identity)
{
	if (identity == IDENTITY_REMOTE_NODE)
		identity = IDENTITY_HOST;
	if (dst->owner != own_cluster && !identity_is_reserved(dst->identity))
		flow_note_leaving(skb, p, identity, dst->identity);
	flow_sent(skb, identity, dst->identity);
}

/* Sends an echo to the real address of a node that the address map has by an alias. No route leads there. */
static __always_inline int to_aliased_node(struct __sk_buff *skb, const struct packet *p)
{
	const struct node *node = node_lookup(&p->dst);
	int reason = DROP_UNUSED_ADDRESS;

	if (node && (node->flags & NODE_RANGES) && !skb->ingress_ifindex)
		reason = tunnel_prepare(skb, node, IDENTITY_REMOTE_NODE, false);
	return reason ? drop(skb, reason, EGRESS) : forwarded(skb, EGRESS, node_judge(skb, EGRESS, 0));
}

/* Packets that a pod's program has sent here know where to go already; others are from this node's own
 * processes, which reach remote pods through a route to the device. */
SEC("tc")
int to_overlay(struct __sk_buff *skb)
{
	const struct address *dst;
	const struct node *node;
	struct ip_addr remote;
	struct packet p;
	__u32 identity, link;
	bool answer = false;
	int reason;

	if (tunnel_get_key(skb, &remote, &identity))
		return PASS; /* It was passed on there. */
	if (!packet_is_ip(skb))
		return drop(skb, DROP_NOT_IP, EGRESS);
	if (!packet_parse(skb, &p))
		return drop(skb, DROP_MALFORMED, EGRESS);
	if (packet_is_small_talk(&p))
		return drop(skb, DROP_IPV6_LINK_LOCAL, EGRESS);
	if (no_transit && skb->ingress_ifindex)
		return drop(skb, DROP_SPOOFED_ADDRESS, EGRESS);
	dst = address_lookup(&p.dst);
	if (!dst || dst->kind != ADDRESS_REMOTE)
		return to_aliased_node(skb, &p);
	if (skb->priority == ANSWER_TAG) { /* The agent resets a node port's client. */
		skb->priority = 0;
		answer = true;
	}
	if (outside_is_used() && !nat_own_answer(skb, &p, &link, &answer))
		return drop(skb, DROP_MALFORMED, EGRESS);
	node = node_lookup(&dst->tunnel);
	identity = is_from_gateway(skb) ? gateway_identity(skb, &p, node) : sender_identity(skb, &p);
	if (!answer && node && node->mode != NODE_CLOSED)
		note_own(skb, &p, dst, identity);
	reason = tunnel_prepare(skb, node, identity, node && packet_fit(skb, &p, node) == FIT_IN_FRAGMENTS);
	if (reason)
		return drop(skb, reason, EGRESS);
	addressee_set(skb, node, dst->identity);
	mss_clamp(skb, &p, node->mtu);
	return forwarded(skb, EGRESS, answer ? PASS : node_judge(skb, EGRESS, 0));
}

char _license[] SEC("license") = "Dual MIT/GPL";
