/* Connections that policies lead through the node's proxy, which neither end notices.
 *
 * To the node's stack both legs are between the pod and the node's address on the pods'
 * side, so they need no rule, mark or transparent socket. At the pod's link they are
 * translated from and to the real addresses:
 *
 *   near leg   CLIENT:c → SERVER:s   is   POD:z → NODE:DETOUR_PORT
 *   far leg    NODE:y → POD:z        is   CLIENT:x → SERVER:s
 */
#pragma once

#include "connections.h"

/* The priority of the proxy's sockets for far legs: OnwardTag of package policy. */
#define ONWARD_TAG 0xca000004

/* Ports x and z: below those of sockets, and of node ports. */
#define DETOUR_FIRST_PORT 4096
#define DETOUR_PORTS (30000 - DETOUR_FIRST_PORT)
#define DETOUR_TRIES 32

/* After how long a port may be given to another. The proxy's keepalives come sooner. */
#define DETOUR_DONE (2 * SECOND)
#define DETOUR_IDLE (60 * SECOND)

/* What becomes of a packet. */
enum way {
	WAY_DROP = 0,
	WAY_ON, /* where it was going */
	WAY_PROXY,
	WAY_POD,
	WAY_OUT, /* as if the pod had sent it */
};

/* One direction of a leg. That of its answers has what concerns both. */
struct detour {
	struct nat_tuple to;
	__u8 way;
	__u8 far;
	__u8 answers;
	__u8 done;
	__u32 pad;
	__u64 seen;
	struct connection connection; /* of a near leg; a far leg has a copy, to authenticate the server */
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, CONNECTIONS_MAX);
	__type(key, struct link_tuple);
	__type(value, struct detour);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} policy_detours SEC(".maps");

/* TCP gets ports in turn, so that TIME-WAIT is over when one comes again. */
static __u32 next_port;

/* Returns the entry of a leg's answers, or NULL if half of the leg is gone or another's. */
static __always_inline struct detour *detour_leg(struct detour *d, const struct trial *t, struct link_tuple *key)
{
	const struct nat_tuple *own = &t->packet.n.tuple;
	struct detour *twin;

	key->tuple = nat_turn_round(&d->to);
	twin = bpf_map_lookup_elem(&policy_detours, key);
	key->tuple = *own;
	if (!twin || twin->to.sport != own->dport || twin->to.dport != own->sport || !ip_addr_equal(&twin->to.src, &own->dst) ||
	    !ip_addr_equal(&twin->to.dst, &own->src))
		return NULL;
	return d->answers ? d : twin;
}

/* Makes a leg for the packet, which is to become d->to but for the source port, and to go
 * d->way; answers go the way back. Returns the packet's way. */
__noinline int detour_enter(const struct trial *t, struct detour *d, __u32 back)
{
	struct link_tuple key;
	const struct detour *old;
	struct detour answers;

	if (!t || !d)
		return WAY_DROP;
	d->answers = d->done = false;
	d->seen = t->now;
	answers = *d;
	answers.to = nat_turn_round(&t->packet.n.tuple);
	answers.way = back;
	answers.answers = true;
	key.link = t->link;
	key.tuple = nat_turn_round(&d->to);
	for (int i = 0; i < DETOUR_TRIES; i++) {
		const __u32 turn = d->to.protocol == IPPROTO_TCP && !i ? next_port++ : bpf_get_prandom_u32();

		key.tuple.dport = d->to.sport = bpf_htons(DETOUR_FIRST_PORT + turn % DETOUR_PORTS);
		old = bpf_map_lookup_elem(&policy_detours, &key);
		if ((old && t->now < old->seen + (old->done ? DETOUR_DONE : DETOUR_IDLE)) ||
		    bpf_map_update_elem(&policy_detours, &key, &answers, old ? BPF_EXIST : BPF_NOEXIST))
			continue;
		key.tuple = t->packet.n.tuple;
		answers = *d; /* Linux 6.1 takes no argument of a function for a key or a value. */
		if (bpf_map_update_elem(&policy_detours, &key, &answers, BPF_ANY))
			break;
		return d->way;
	}
	return WAY_DROP;
}

/* The same, and translates the packet. The stack has no room for one within the other. */
static __always_inline enum way detour_make(struct __sk_buff *skb, const struct trial *t, struct detour *d, __u32 back)
{
	return detour_enter(t, d, back) == WAY_DROP || nat_translate(skb, &t->packet.n, &d->to) ? WAY_DROP : d->way;
}

/* Leads a packet to the proxy that the client of t->fresh has sent. */
static __always_inline enum way detour_near(struct __sk_buff *skb, const struct trial *t, struct detour *d)
{
	d->to = t->packet.n.tuple;
	d->to.src = t->pod;
	d->to.dst = ip_addr_set(&pod_side_address);
	if (ip_addr_is_v4(&d->to.dst) != ip_addr_is_v4(&t->pod))
		d->to.dst = ip_addr_set(&pod_side_other);
	d->to.dport = bpf_htons(DETOUR_PORT);
	d->way = WAY_PROXY;
	d->far = false;
	d->connection = t->fresh;
	return detour_make(skb, t, d, t->direction == EGRESS ? WAY_POD : WAY_OUT);
}

/* Leads the proxy's first packet to the server of the near leg that it is sent to. */
static __always_inline enum way detour_far(struct __sk_buff *skb, const struct trial *t, struct link_tuple *key, struct detour *d)
{
	const struct detour *near;

	key->tuple.sport = bpf_htons(DETOUR_PORT);
	near = bpf_map_lookup_elem(&policy_detours, key);
	if (!near)
		return WAY_DROP;
	d->to = nat_turn_round(&near->to);
	d->way = near->way == WAY_POD ? WAY_OUT : WAY_POD;
	d->far = true;
	d->connection = near->connection;
	return detour_make(skb, t, d, WAY_PROXY);
}

/* Translates a packet of a leg, and returns its way: WAY_ON if it is of none. */
static __always_inline enum way detour_follow(struct __sk_buff *skb, struct trial *t, struct link_tuple *key, struct detour *spare)
{
	const struct nat_packet *n = &t->packet.n;
	const bool of_node = t->sender == IDENTITY_HOST, udp = t->packet.protocol == IPPROTO_UDP;
	struct detour *d, *leg;

	key->tuple = n->tuple;
	if (of_node && skb->priority == ONWARD_TAG && (t->packet.begins || (udp && !t->packet.later)))
		return detour_far(skb, t, key, spare);
	d = bpf_map_lookup_elem(&policy_detours, key);
	leg = d ? detour_leg(d, t, key) : NULL;
	if (!leg || (d->way != WAY_PROXY && !of_node) || (udp && t->now > leg->seen + DETOUR_IDLE))
		return WAY_ON;
	if (t->packet.begins && (d->far || leg->done)) {
		bpf_map_delete_elem(&policy_detours, key);
		return WAY_ON;
	}
	/* The other end's packets are those that go to the proxy.
	 * On a far leg, only an egress rule's replies need a verdict. */
	if ((!d->far || (d->answers && t->direction == INGRESS && requires_authentication(&leg->connection))) &&
	    connection_verdict(t, &leg->connection, d->way == WAY_PROXY ? t->sender : 0) == VERDICT_DENY)
		return WAY_DROP;
	leg->seen = t->now;
	/* An end of one side may be followed by a long wait for the other. */
	if (udp)
		leg->done = d->answers;
	else if (n->flags & (d->answers ? TCP_FIN | TCP_RST : TCP_RST))
		leg->done = true;
	return nat_translate(skb, n, &d->to) ? WAY_DROP : d->way;
}
