/* Chained mode: the check of expected_identity.h for a backend on another node of this cluster.
 *
 * The primary plugin carries no identity, so the client's node must know who has the address.
 * It relies on its own entries only while its agent vouches for them. Otherwise it parks a SYN or
 * datagram, and sends the headers through the tunnel. If the backend's node confirms the pod, the
 * packet then takes the plugin's path as usual. See docs/develop/datapath.md#coexisting-with-netfilter. */
#pragma once

#include "addresses.h"
#include "aliases.h"
#include "attempt_replies.h"
#include "cluster_tunnel.h"
#include "conn_tuple.h"
#include "drops.h"
#include "endpoints.h"
#include "expected_backend.h"
#include "expected_identity.h"
#include "identity.h"
#include "intercept.h"
#include "nat_packet.h"
#include "nat_reply.h"
#include "net.h"
#include "nodes.h"
#include "origins.h"
#include "parked_packets.h"
#include "policy_programs.h"
#include "protocols.h"
#include "reject.h"
#include "returned_flows.h"
#include "settings.h"
#include "socket_backends.h"
#include "tunnel.h"
#include "verdict.h"

/* A new pod waits for longer than this for an address that has just been freed; see reuseDelay in
 * package pods. One packet renews the confirmation early, so that a busy flow does not wait. */
#define CONFIRMATION_LIFETIME SECOND
#define CONFIRMATION_RENEWAL (SECOND / 2)

/* The unit of SETTING_CURRENT_UNTIL is this power of 2, in ns. */
#define CURRENT_UNTIL_SHIFT 27

/* Each value makes the source MAC a locally administered unicast one. */
enum confirmation_kind {
	CONFIRMATION_REQUEST = 2,
	CONFIRMATION_GRANTED = 6,
	CONFIRMATION_REFUSED = 10,
};

/* Takes the place of the inner source MAC. The destination MAC has the expected identity. */
struct confirmation_header {
	__u8 kind; /* enum confirmation_kind */
	__u8 unused;
	__u32 ticket; /* of the parked packet */
} __attribute__((packed));

/* Reports whether this node may have missed a change of its cluster's pods. */
static __always_inline bool entries_are_in_doubt(void)
{
	const __u32 until = chained_cluster ? setting(SETTING_CURRENT_UNTIL) : 0;

	return until && bpf_ktime_get_coarse_ns() >> CURRENT_UNTIL_SHIFT >= until;
}

/* Reports whether a packet that leaves the host stack may need a confirmation. A socket can repeat
 * its SYN long after this node has heard of the next pod, and nothing moves a host's SYN. */
static __always_inline bool host_may_ask(const struct __sk_buff *skb)
{
	const struct bpf_sock *sk = skb->sk;

	if (!chained_cluster || skb->ingress_ifindex || !sk)
		return false;
	return sk->state == BPF_TCP_SYN_SENT ? setting(SETTING_CURRENT_UNTIL) : entries_are_in_doubt();
}

/* Reports whether a packet for a backend must wait for that backend's node. */
__noinline int confirmation_is_due(const struct packet *p, __u32 backend)
{
	struct nat_tuple key = { .cluster = NOTE_CONFIRMED };
	struct origin_note *note;
	__u64 age;

	if (!p || !backend || identity_cluster(backend) != own_cluster)
		return false;
	key.dst = p->dst;
	if (endpoint_lookup(&key.dst))
		return false;
	if (!entries_are_in_doubt() && backend_identity(&key.dst) == backend)
		return false;

	note = bpf_map_lookup_elem(&origins, &key);
	if (!note || note->origin != backend)
		return true;
	age = bpf_ktime_get_coarse_ns() - note->written;
	if (age >= CONFIRMATION_LIFETIME)
		return true;

	if (age < CONFIRMATION_RENEWAL || note->more)
		return false;
	note->more = 1;
	return true;
}

/* Not inlined, like the next function, to keep their map keys apart on the stack. */
static __noinline const struct node *node_of_backend(const struct packet *p)
{
	const struct ip_addr dst = p->dst;
	const struct address *address = address_lookup(&dst);

	return is_behind_plugin(address) ? node_lookup(&address->tunnel) : NULL;
}

static __noinline void confirmation_note(const struct packet *p, __u32 backend, __u64 asked)
{
	const struct nat_tuple key = { .dst = p->dst, .cluster = NOTE_CONFIRMED };
	const struct origin_note note = { .written = asked, .origin = backend };

	bpf_map_update_elem(&origins, &key, &note, BPF_ANY);
}

/* Removes everything after the transport header. A refusal needs all of a SYN's options. */
static __always_inline bool cut_to_headers(struct __sk_buff *skb, __u32 transport)
{
	const __u32 at = transport >> 8;
	__u8 words = 2 << 4;

	if ((transport & 0xff) == IPPROTO_TCP && bpf_skb_load_bytes(skb, at + TCP_FLAGS - 1, &words, sizeof(words)))
		return false;
	return !bpf_skb_change_tail(skb, at + (words >> 4) * 4, 0);
}

/* Parks a packet, and leaves its headers as the request for its first record. Returns the number of
 * records, shifted left by 8, with the distance of their tickets. Returns 0 if that fails. */
__noinline int confirmation_park(struct __sk_buff *skb, const struct packet *p, __u32 link, __u32 from_pod)
{
	struct confirmation_header header = { .kind = CONFIRMATION_REQUEST };
	const __u32 transport = alias_transport(skb);
	const __u32 each = parked_slots_each(skb, transport);
	__u32 count = parked_count(skb, transport);

	if (!transport || !count || count > BATCH_DATAGRAMS_MAX)
		return 0;
	OPAQUE(count); /* Linux 6.1 loses the bound of a spilled value, so the loop keeps its own. */
	header.ticket = parked_slots_reserve(count * each, (transport & 0xff) == IPPROTO_TCP);

	for (__u32 i = 0; i < BATCH_DATAGRAMS_MAX && i < count; i++) {
		const __u32 ticket = header.ticket + i * each;

		if (!packet_park(skb, p, transport, ticket, i) || !parking_set_way(skb, ticket, link, from_pod))
			return 0;
	}

	if (!cut_to_headers(skb, transport) || bpf_skb_store_bytes(skb, ETH_ALEN, &header, sizeof(header), 0))
		return 0;
	return count << 8 | each;
}

static __noinline bool confirmation_set_key(struct __sk_buff *skb, const struct node *node)
{
	return tunnel_set_key(skb, node, CONFIRMATION_VNI, false);
}

/* Readies a request for the tunnel. Returns 0 or an enum drop_reason. */
__noinline int confirmation_address(struct __sk_buff *skb, const struct packet *p, __u32 backend)
{
	const struct node *node = p ? node_of_backend(p) : NULL;

	if (!node)
		return DROP_NO_NODE;
	if (node->mode != NODE_PLAIN && node->mode != NODE_WIREGUARD)
		return DROP_UNENCRYPTED;

	expected_identity_set(skb, node, backend, 0);

	/* Other software's routing rules must not apply to the outer packet. */
	skb->mark = 0;
	skb->priority = 0;
	return confirmation_set_key(skb, node) ? 0 : DROP_NO_TUNNEL;
}

/* Sends a request for each record, and returns the tc verdict, which sends the last. parked is the
 * result of confirmation_park. */
__noinline int confirmation_send(struct __sk_buff *skb, __u32 parked)
{
	const __u32 field = ETH_ALEN + __builtin_offsetof(struct confirmation_header, ticket);
	__u32 ticket;

	if (bpf_skb_load_bytes(skb, field, &ticket, sizeof(ticket)))
		return TC_ACT_SHOT;

	for (__u32 i = 1; i < BATCH_DATAGRAMS_MAX && i < parked >> 8; i++) {
		bpf_clone_redirect(skb, tunnel_ifindex, 0);
		ticket += parked & 0xff;
		bpf_skb_store_bytes(skb, field, &ticket, sizeof(ticket), 0);
	}
	return bpf_redirect(tunnel_ifindex, 0);
}

/* Asks a backend's node about a parsed packet, and returns the tc verdict. link and from_pod are
 * those of struct parking. */
static __always_inline int confirmation_request(struct __sk_buff *skb, const struct packet *p, __u32 backend, __u32 link,
						bool from_pod)
{
	const __u32 parked = confirmation_park(skb, p, link, from_pod);
	const int reason = parked ? confirmation_address(skb, p, backend) : DROP_MALFORMED;

	return reason ? drop(skb, reason, EGRESS) : confirmation_send(skb, parked);
}

/* Like confirmation_is_due, for any parsed packet. A later fragment is useless without the first. */
static __always_inline bool needs_confirmation(struct __sk_buff *skb, const struct packet *p, __u32 backend)
{
	return backend && alias_transport(skb) && confirmation_is_due(p, backend);
}

/* Handles a packet that leaves the host stack on an Ethernet link. Returns PASS unless it must wait. */
__noinline int confirm_for_host(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch(); /* holds the headers, to save stack */
	struct packet *p;
	__u32 backend;

	if (!work || !host_may_ask(skb) || !packet_is_ip(skb))
		return PASS;
	p = &work->headers;
	if (!packet_parse(skb, p))
		return PASS;

	backend = host_expects(skb, p);
	return needs_confirmation(skb, p, backend) ? confirmation_request(skb, p, backend, skb->ifindex, false) : PASS;
}

/* Returns a request to its node, with the answer. Only a SYN learns of a refusal. */
static __always_inline int confirmation_answer(struct __sk_buff *skb, const struct packet *p, const struct node *node)
{
	const struct endpoint *ep = endpoint_lookup(&p->dst);
	const int reason = ep ? endpoint_refuses(skb, ep, expected_identity_get(skb, node)) : DROP_NO_ENDPOINT;
	const __u8 kind = reason ? CONFIRMATION_REFUSED : CONFIRMATION_GRANTED;

	if (reason)
		record_drop(skb, reason, INGRESS);
	if (reason && p->protocol != IPPROTO_TCP)
		return TC_ACT_SHOT;

	if (bpf_skb_store_bytes(skb, ETH_ALEN, &kind, sizeof(kind), 0) || !confirmation_set_key(skb, node))
		return drop(skb, DROP_NO_TUNNEL, EGRESS);
	return bpf_redirect(tunnel_ifindex, 0);
}

/* Returns the interface on which the host's routes send a packet, or 0. */
static __noinline __u32 routed_link(struct __sk_buff *skb, const struct packet *p)
{
	struct nat_work *work = nat_scratch();

	if (!work)
		return 0;

	work->to.src = p->src;
	work->to.dst = p->dst;
	return nat_route(skb, work, LOOPBACK_IFINDEX, 0);
}

/* Returns the pod that has sent a parked packet, or NULL. */
static __always_inline const struct endpoint *parked_sender(const struct packet *p, const struct parking *parking)
{
	const struct endpoint *src = parking->from_pod ? endpoint_lookup(&p->src) : NULL;

	return src && src->ifindex == parking->link ? src : NULL;
}

/* Resets a refused SYN here, because only this node knows every source address of its host. A pod's
 * RST passes the veth's programs, which move the SYN to another backend. */
static __always_inline int confirmation_reset(struct __sk_buff *skb, const struct endpoint *src)
{
	if (!reject_packet(skb))
		return TC_ACT_SHOT;
	if (!src)
		return PASS;

	if (bpf_skb_store_bytes(skb, 0, src->mac, ETH_ALEN, 0) ||
	    bpf_skb_store_bytes(skb, ETH_ALEN, src->host_mac, ETH_ALEN, 0))
		return TC_ACT_SHOT;
	return bpf_redirect(src->ifindex, 0);
}

/* Handles a node's packet with CONFIRMATION_VNI, and returns the tc verdict. */
static __always_inline int confirmation_receive(struct __sk_buff *skb, const struct packet *p, const struct node *node)
{
	const struct confirmation_header *header = (const void *)p->mac;
	const struct parking *parking;
	const struct endpoint *src;
	const struct node *asked;
	__u32 link, mark;

	if (node->cluster != chained_cluster)
		return drop(skb, DROP_FOREIGN_IDENTITY, INGRESS);
	if (header->kind == CONFIRMATION_REQUEST)
		return confirmation_answer(skb, p, node);

	asked = node_of_backend(p);
	if (!asked || !ip_addr_equal(&asked->address, &node->address))
		return drop(skb, DROP_FOREIGN_IDENTITY, INGRESS);

	parking = parking_of(header->ticket);
	if (!parking || bpf_ktime_get_coarse_ns() - parking->since >= CONFIRMATION_LIFETIME)
		return drop(skb, DROP_NO_CONNECTION, EGRESS);
	src = parked_sender(p, parking);
	if (parking->from_pod && !src)
		return drop(skb, DROP_NO_ENDPOINT, EGRESS);

	if (header->kind != CONFIRMATION_GRANTED)
		return confirmation_reset(skb, src);

	/* packet_unpark fails if the record has been overwritten by then. */
	link = parking->link;
	mark = parking->mark;
	confirmation_note(p, expected_identity_get(skb, node), parking->since);
	if (!packet_unpark(skb, p, alias_transport(skb), header->ticket))
		return drop(skb, DROP_NO_CONNECTION, EGRESS);

	/* A pod's packet has passed its policies, and continues as a returned one does. */
	if (src) {
		skb->cb[CB_ALLOWED_PEER] = PEER_RETURNED;
		return as_from_pod(skb, src, MARK_ALLOWED);
	}
	skb->mark = mark;
	return bpf_redirect_neigh(link ?: routed_link(skb, p), NULL, 0, 0);
}
