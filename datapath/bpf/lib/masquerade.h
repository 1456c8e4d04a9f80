/* Masquerades pods' TCP connections that leave through the underlay interface, without
 * the host stack. This is opt-in, because it bypasses the host's firewall. The host's
 * routes stay in effect.
 *
 * A connection that cannot be handled here goes to the host stack from its first packet
 * on, and netfilter masquerades it with another range of ports. */
#pragma once

#include "addresses.h"
#include "masquerade_conntrack.h"
#include "masquerade_table.h"
#include "nat.h"
#include "nat_packet.h"
#include "nat_reply.h"
#include "net.h"
#include "protocols.h"

/* The node's addresses on the underlay interface. Unset if it has none of that family. */
volatile const struct ip_addr masquerade_source4 = {};
volatile const struct ip_addr masquerade_source6 = {};
volatile const __u16 masquerade_pod_mtu = 0;

/* Some servers, such as NFS, require a source port below this, which netfilter preserves. */
#define MASQUERADE_FIRST_POD_PORT 1024
#define MASQUERADE_TRIES 8

/* Sets the next hop of a forward entry. Returns false unless the host would forward
 * packets of size len through the underlay interface. A len of 0 means this packet's. */
static __noinline bool masquerade_route(struct __sk_buff *skb, struct nat_work *work, struct masquerade *forward,
					__u16 len)
{
	const struct nat_tuple *t = &work->packet.tuple;
	struct bpf_fib_lookup *route = &work->route;
	int result;

	__builtin_memset(route, 0, sizeof(*route));
	route->ifindex = skb->ifindex;
	route->l4_protocol = IPPROTO_TCP;
	route->sport = t->sport;
	route->dport = t->dport;
	route->tot_len = len;
	if (work->packet.version == 4) {
		route->family = AF_INET;
		route->ipv4_src = ip_addr_to_v4(&t->src);
		route->ipv4_dst = ip_addr_to_v4(&t->dst);
	} else {
		route->family = AF_INET6;
		__builtin_memcpy(route->ipv6_src, &t->src, sizeof(route->ipv6_src));
		__builtin_memcpy(route->ipv6_dst, &t->dst, sizeof(route->ipv6_dst));
	}
	result = bpf_fib_lookup(skb, route, sizeof(*route), 0);
	if ((result != BPF_FIB_LKUP_RET_SUCCESS && result != BPF_FIB_LKUP_RET_NO_NEIGH) ||
	    route->ifindex != underlay_ifindex)
		return false;
	/* The lookup has replaced the destination with the gateway, if there is one. */
	if (route->family == AF_INET)
		forward->address = ip_addr_v4(route->ipv4_dst);
	else
		__builtin_memcpy(&forward->address, route->ipv6_dst, sizeof(forward->address));
	forward->tick = masquerade_now();
	return true;
}

static __noinline bool is_unmasqueraded(const struct ip_addr *a)
{
	const struct address_key key = { .prefix_len = ADDRESS_FULL_PREFIX, .address = *a };

	return bpf_map_lookup_elem(&unmasqueraded, &key);
}

/* Adds the reverse entry of a new connection, and sets the port in its key. */
static __always_inline bool masquerade_claim_port(const struct nat_tuple *sent, struct nat_tuple *key)
{
	const struct masquerade reverse = { .address = sent->src, .port = sent->sport, .tick = masquerade_now() };
	/* The first choice maps a pod's ports one to one. A server's TIME_WAIT sockets then
	 * see a port again only when the pod's kernel considers that safe. */
	__u32 choice = bpf_ntohs(sent->sport) + ((ip_addr_to_v4(&sent->src) >> 16) * 0x9e3779b1U >> 16);

	for (int i = 0; masquerade_ports && i < MASQUERADE_TRIES; i++, choice = bpf_get_prandom_u32()) {
		const struct masquerade *other;

		key->dport = bpf_htons(masquerade_first_port + choice % masquerade_ports);
		if (!bpf_map_update_elem(&masquerades, key, &reverse, BPF_NOEXIST))
			return true;
		other = bpf_map_lookup_elem(&masquerades, key);
		if (other && masquerade_is_expired(other)) {
			/* Not a replacement, which two CPUs could both make. */
			if (!bpf_map_delete_elem(&masquerades, key) &&
			    !bpf_map_update_elem(&masquerades, key, &reverse, BPF_NOEXIST))
				return true;
		}
	}
	return false;
}

/* Adds the entries for the SYN in the scratch space. work->to has the reverse key, apart
 * from its port. Returns false if the connection is left to the host stack. */
__noinline int masquerade_open(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	struct masquerade forward = {};
	const struct nat_tuple *sent;

	if (!work)
		return false;
	sent = &work->packet.tuple;
	if (bpf_ntohs(sent->sport) < MASQUERADE_FIRST_POD_PORT || is_unmasqueraded(&sent->dst) ||
	    !masquerade_route(skb, work, &forward, masquerade_pod_mtu) || !masquerade_claim_port(sent, &work->to))
		return false;
	forward.port = work->to.dport;
	return !bpf_map_update_elem(&masquerades, sent, &forward, BPF_ANY);
}

/* Finds the connection of the pod's packet in the scratch space, and completes its reverse
 * key in work->to. Returns false if it has none, or no longer a route. Otherwise
 * work->next_hop is set. */
__noinline int masquerade_continue(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	struct masquerade *forward, *reverse;
	const struct nat_packet *n;
	__u32 now;

	if (!work)
		return false;
	n = &work->packet;
	forward = bpf_map_lookup_elem(&masquerades, &n->tuple);
	if (!forward)
		return false;
	work->to.dport = forward->port;
	reverse = bpf_map_lookup_elem(&masquerades, &work->to);
	now = masquerade_now();
	if (!reverse || reverse->port != n->tuple.sport || !ip_addr_equal(&reverse->address, &n->tuple.src)) {
		bpf_map_delete_elem(&masquerades, &n->tuple); /* Its port was taken. */
		return false;
	}
	if (forward->tick != now && !masquerade_route(skb, work, forward, 0)) {
		/* A connection survives a brief loss of its route, but a new one must not
		 * switch paths later. */
		if (is_syn(n))
			bpf_map_delete_elem(&masquerades, &n->tuple);
		return false;
	}
	work->next_hop = forward->address;
	masquerade_touch(reverse, &work->to, n, true, now);
	return true;
}

/* Prepares the pod's packet for the functions above. Returns false if it cannot be
 * masqueraded here. */
__noinline int masquerade_prepare(void)
{
	struct nat_work *work = nat_scratch();
	struct nat_tuple *sent;

	if (!work || work->packet.tuple.protocol != IPPROTO_TCP)
		return false;
	sent = &work->packet.tuple;
	nat_tuple_reverse(&work->to, sent);
	sent->cluster = NAT_POD_REQUESTS;
	work->to.dst = work->packet.version == 4 ? ip_addr_load(&masquerade_source4) : ip_addr_load(&masquerade_source6);
	return ip_addr_is(&work->to.dst, &masquerade_source4) || ip_addr_is(&work->to.dst, &masquerade_source6);
}

/* Translates the packet for which masquerade_continue has succeeded, and sends it. */
__noinline int masquerade_send(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	struct bpf_redir_neigh next = {};

	if (!work)
		return TC_ACT_SHOT;
	nat_tuple_reverse(&work->entry.to, &work->to);
	if (nat_translate(skb, &work->packet, &work->entry.to) || !packet_decrement_ttl(skb, &work->headers))
		return TC_ACT_SHOT;
	if (ip_addr_is_v4(&work->next_hop)) {
		next.nh_family = AF_INET;
		next.ipv4_nh = ip_addr_to_v4(&work->next_hop);
	} else {
		next.nh_family = AF_INET6;
		__builtin_memcpy(next.ipv6_nh, &work->next_hop, sizeof(next.ipv6_nh));
	}
	skb->priority = REPLY_TAG; /* It is not the host's packet, despite its address. */
	return bpf_redirect_neigh(underlay_ifindex, &next, sizeof(next), 0);
}

/* Reports whether a pod's packet to an external host belongs to a connection that is
 * masqueraded here, or opens one. The host stack reports an expired TTL. */
static __always_inline bool masquerade_takes(struct __sk_buff *skb, const struct packet *p)
{
	const struct nat_work *work;

	if (!masquerade_ports || p->hops <= 1 || p->protocol == IPPROTO_UDP || !nat_read(skb) || !masquerade_prepare())
		return false;
	if (masquerade_continue(skb))
		return true;
	work = nat_scratch();
	return work && is_syn(&work->packet) && masquerade_open(skb) && masquerade_continue(skb);
}
