/* Reverse NAT for replies to external clients, and to other nodes' pods that connected
 * to this node's address. The replies come from a local backend, or from a remote
 * one. */
#pragma once

#include "addresses.h"
#include "backend_tag.h"
#include "conn_table.h"
#include "drops.h"
#include "expected_identity.h"
#include "external_frontends.h"
#include "flow_track.h"
#include "host_addresses.h"
#include "identity.h"
#include "l7.h"
#include "nat.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "native.h"
#include "net.h"
#include "nodes.h"
#include "pmtu.h"
#include "protocols.h"
#include "send.h"
#include "tunnel.h"
#include "verdict.h"

/* The underlay interface, which is the default for replies to external clients. */
volatile const __u32 underlay_ifindex = 0;

/* In a FIB lookup, the loopback interface stands for locally generated traffic. */
#define LOOPBACK_IFINDEX 1

/* Looks up the route of a translated reply, through one interface or any, depending on
 * flags. Returns the egress interface, or 0 if there is no route. If the kernel gives
 * no result, as when forwarding is disabled on link, it returns link. */
static __always_inline __u32 nat_route(struct __sk_buff *skb, struct nat_work *work, __u32 link, __u32 flags)
{
	struct bpf_fib_lookup *route = &work->route;

	__builtin_memset(route, 0, sizeof(*route));
	route->ifindex = link;
	if (ip_addr_is_v4(&work->to.dst)) {
		route->family = AF_INET;
		route->ipv4_src = ip_addr_to_v4(&work->to.src);
		route->ipv4_dst = ip_addr_to_v4(&work->to.dst);
	} else {
		route->family = AF_INET6;
		__builtin_memcpy(route->ipv6_src, &work->to.src, sizeof(route->ipv6_src));
		__builtin_memcpy(route->ipv6_dst, &work->to.dst, sizeof(route->ipv6_dst));
	}
	switch (bpf_fib_lookup(skb, route, sizeof(*route), flags)) {
	case BPF_FIB_LKUP_RET_SUCCESS:
	case BPF_FIB_LKUP_RET_NO_NEIGH:
	case BPF_FIB_LKUP_RET_FRAG_NEEDED:
		return route->ifindex;
	case BPF_FIB_LKUP_RET_BLACKHOLE:
	case BPF_FIB_LKUP_RET_UNREACHABLE:
	case BPF_FIB_LKUP_RET_PROHIBIT:
	case BPF_FIB_LKUP_RET_NOT_FWDED:
		return 0;
	default:
		return link;
	}
}

/* Returns a reply's egress interface. That is the client's ingress interface, since a
 * router on another one may consider the Service address spoofed. If it has no route to
 * the client, the host's routes and rules for the Service address decide. */
static __always_inline __u32 nat_egress_link(struct __sk_buff *skb, struct nat_work *work, __u32 ingress_link)
{
	__u32 link;

	if (chained_cluster && ingress_link == tunnel_ifindex) /* see intercept.c */
		ingress_link = underlay_ifindex;
	link = nat_route(skb, work, ingress_link, BPF_FIB_LOOKUP_OUTPUT);
	if (!link)
		link = nat_route(skb, work, LOOPBACK_IFINDEX, 0);
	else if (link == tunnel_ifindex) /* See reply_redirect. */
		link = ingress_link;
	return link > LOOPBACK_IFINDEX ? link : ingress_link;
}

/* Sets work->route to that of the node which has an IPv6 packet's destination behind the tunnel.
 * Returns false if there is none. Not inlined, to keep its map key off its caller's stack. */
static __noinline bool route_to_pods_node(struct __sk_buff *skb, struct nat_work *work, __u32 link)
{
	const struct address *address;

	if (bpf_skb_load_bytes(skb, ETH_HLEN + __builtin_offsetof(struct ipv6hdr, daddr), &work->to.dst, sizeof(work->to.dst)))
		return false;
	address = address_lookup(&work->to.dst);
	if (!address || address->kind != ADDRESS_REMOTE || address->owner == chained_cluster ||
	    address->identity == IDENTITY_REMOTE_NODE)
		return false;

	work->to.src = ip_addr_load(&node_address);
	work->to.dst = address->tunnel;
	return nat_route(skb, work, link, BPF_FIB_LOOKUP_OUTPUT) == link;
}

/* Sends a reply to the network that its request has come from, and returns the tc verdict.
 *
 * A pod that is not masqueraded has an address that the host routes into the tunnel. Over IPv6, the
 * kernel finds that route whatever the link, so the reply takes the next hop to the pod's node. */
__noinline int reply_redirect(struct __sk_buff *skb, __u32 link)
{
	struct bpf_redir_neigh next = { .nh_family = AF_INET6 };
	struct nat_work *work = nat_scratch();

	if (!work || skb->protocol != bpf_htons(ETH_P_IPV6) || !route_to_pods_node(skb, work, link))
		return bpf_redirect_neigh(link, NULL, 0, 0);

	if (work->route.family == AF_INET6) {
		__builtin_memcpy(next.ipv6_nh, work->route.ipv6_dst, sizeof(next.ipv6_nh));
		return bpf_redirect_neigh(link, &next, sizeof(next), 0);
	}

	/* The helper takes no IPv4 next hop for this packet. The tunnel keeps that neighbor resolved. */
	if (bpf_skb_store_bytes(skb, 0, work->route.dmac, ETH_ALEN, 0) ||
	    bpf_skb_store_bytes(skb, ETH_ALEN, work->route.smac, ETH_ALEN, 0))
		return TC_ACT_SHOT;
	return bpf_redirect(link, 0);
}

/* Tunnels a translated reply to a client that came through the tunnel. It has the
 * node's identity, because the client connected to the node. */
static __always_inline int nat_reply_to_pod(struct __sk_buff *skb, const struct packet *p, const struct ip_addr *client,
					    enum direction direction)
{
	const struct address *address = address_lookup(client);
	const struct node *node;
	enum fit fit;

	if (!address || address->kind != ADDRESS_REMOTE)
		return drop(skb, DROP_UNUSED_ADDRESS, direction);
	node = node_lookup(&address->tunnel);
	if (!node)
		return drop(skb, DROP_NO_NODE, direction);
	fit = packet_fit(skb, p, node);
	if (fit == FIT_TOO_BIG)
		return drop(skb, DROP_TOO_BIG, direction);
	if (direction == INGRESS && !nat_replace_source_mac(skb))
		return drop(skb, DROP_MALFORMED, direction);
	if (backend_tag_write(skb, node))
		return drop(skb, DROP_MALFORMED, direction);
	expected_identity_set(skb, node, 0, address->identity);
	return send_to_node(skb, p, node, IDENTITY_REMOTE_NODE, fit, direction);
}

/* If the packet is a reply, translates it, sends it to the client and sets *verdict.
 * Returns false for other packets. An unknown fragment is dropped: it could be a reply,
 * which must not reach the client with the backend's address. */
static __always_inline bool nat_reply(struct __sk_buff *skb, const struct packet *p, enum direction direction,
				      int *verdict)
{
	struct nat_work *work = nat_scratch();
	enum nat_kind kind;
	struct nat *reverse;
	bool tunneled;
	__u32 link;

	if (!work)
		return false;
	kind = nat_parse(skb, p, work);
	if (kind == NAT_ORPHAN_FRAGMENT) {
		*verdict = drop(skb, DROP_FRAGMENT, direction);
		return true;
	}
	if (kind != NAT_PACKET)
		return false;
	work->packet.native = native_ifindex && skb->ifindex == native_ifindex;
	reverse = nat_lookup_reply(&work->packet);
	if (!reverse)
		return false;
	tunneled = reverse->state & NAT_TUNNELED;
	link = reverse->backend ? reverse->backend : underlay_ifindex;
	work->to = reverse->to;
	if (direction == EGRESS)
		flow_sent(skb, 0, 0);
	else
		flow_received(skb, 0, 0);
	if (nat_translate(skb, &work->packet, &work->to)) {
		*verdict = drop(skb, DROP_MALFORMED, direction);
		return true;
	}
	if (direction == INGRESS)
		flow_sent(skb, IDENTITY_HOST, 0); /* The client's leg; see to_remote_backend. */
	if (tunneled) {
		*verdict = nat_reply_to_pod(skb, p, &work->to.dst, direction);
	} else if (!packet_decrement_ttl(skb, p)) {
		*verdict = drop(skb, DROP_TTL_EXPIRED, direction);
	} else {
		skb->priority = REPLY_TAG;
		*verdict = forwarded(skb, direction, reply_redirect(skb, nat_egress_link(skb, work, link)));
	}
	return true;
}

/* Tracks a UDP datagram that the host sends from an external frontend's port, so that
 * the reply is not taken for a client's packet. The kernel does not know about host
 * ports, and assigns them to sockets and masqueraded pods. TCP needs no entry, since
 * its replies do not start a connection. */
static __always_inline void nat_track_host_udp(const struct __sk_buff *skb, struct nat_work *work)
{
	const struct nat_tuple *sent = &work->packet.tuple;
	const struct frontend *frontend;
	struct nat *entry;

	if (sent->protocol != IPPROTO_UDP || work->packet.quoted)
		return;
	frontend = outside_lookup(&sent->src, sent->sport, IPPROTO_UDP);

	/* Cilium's own clients need no entries. */
	if (!frontend || ((frontend->flags & FRONTEND_POLICY_ONLY) && skb->ifindex != tunnel_ifindex))
		return;
	nat_tuple_reverse(&work->key, sent);
	entry = nat_lookup(&work->key);
	if (entry && (entry->state & NAT_OWN))
		entry->seen = conn_stamp(bpf_ktime_get_coarse_ns(), entry->seen);
	else
		nat_open_single(work, NAT_OWN, 0);
}

/* Translates a packet if it is the reply of a host-network backend or the proxy, which the
 * host stack has already routed. Returns false if that fails. *link is the interface to use
 * instead of the stack's choice, or 0. */
static __always_inline bool nat_host_reply(struct __sk_buff *skb, const struct packet *p, __u32 *link, bool *is_reply)
{
	struct nat_work *work = nat_scratch();
	struct nat *reverse;
	__u32 ingress_link;

	*link = 0;
	if (!work || !(is_host_address(&p->src) || l7_has_address(&p->src)) || nat_parse(skb, p, work) != NAT_PACKET)
		return true;
	reverse = nat_lookup_reply(&work->packet);
	if (!reverse) {
		nat_track_host_udp(skb, work);
		return true;
	}
	*is_reply = true;
	ingress_link = reverse->state & NAT_TUNNELED ? 0 : reverse->backend;
	work->to = reverse->to;
	if (nat_translate(skb, &work->packet, &work->to))
		return false;
	if (ingress_link && ingress_link != skb->ifindex)
		*link = nat_egress_link(skb, work, ingress_link);
	return true;
}
