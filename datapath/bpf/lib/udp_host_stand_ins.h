/* Translates the stand-ins of udp_stand_ins.h for sockets in the host's network, with the entries
 * of nat_pods.h. Routes and marks can lead such a socket to any interface, so each has these
 * functions. A request is translated first as it leaves, and a reply last on its way to the stack.
 * So policies see the backend's real port. Until a socket has used a stand-in, packets pay one test. */
#pragma once

#include "drops.h"
#include "endpoints.h"
#include "nat.h"
#include "nat_entries.h"
#include "nat_packet.h"
#include "nat_pods.h"
#include "nat_ports.h"
#include "net.h"
#include "outer_headers.h"
#include "policy_call.h"
#include "policy_programs.h"
#include "settings.h"
#include "udp_stand_ins.h"

/* Reports whether a datagram has a stand-in, or a source port that a translated one may be using. */
static __always_inline bool host_ports_may_change(__be16 source, __be16 destination)
{
	return may_be_stand_in(destination) || nat_port_is_in_range(NAT_PORTS_POD_SIDE, source);
}

/* Reports whether the parsed datagram is the host's own, and may need other ports.
 * Not inlined, to keep its map key out of the deepest calls. */
static __noinline bool host_may_translate(const struct nat_packet *n)
{
	if (n->tuple.protocol != IPPROTO_UDP || !n->ports)
		return false;
	return host_ports_may_change(n->tuple.sport, n->tuple.dport) && !endpoint_lookup(&n->tuple.src);
}

/* Returns 0 or an enum drop_reason. */
__noinline int host_translate_datagram(struct __sk_buff *skb)
{
	struct nat_work *work = nat_scratch();
	__be16 real_port;
	int next, reason;

	if (!work || !packet_is_ip(skb) || packet_has_vlan(skb) || !nat_read(skb) || !host_may_translate(&work->packet))
		return 0;
	work->packet.tuple.cluster = NAT_POD_REQUESTS;
	work->link = NAT_LINK_HOST;

	real_port = stand_in_port(skb, &work->packet.tuple);
	next = pod_nat_track(skb, false);
	if (next != POD_NAT_TRANSLATE) {
		if (!real_port && next != POD_NAT_MOVE)
			return 0;
		reason = pod_nat_move(work, real_port);
		if (reason)
			return reason;
	}

	skb->tc_index |= PORTS_TRANSLATED;
	return nat_translate(skb, &work->packet, &work->to) ? DROP_MALFORMED : 0;
}

static __always_inline bool host_is_translating(const struct __sk_buff *skb)
{
	return setting(SETTING_HOST_STAND_INS) && !skb->ingress_ifindex && !(skb->tc_index & PORTS_TRANSLATED);
}

/* Translates a packet from the host stack. Returns 0 or an enum drop_reason. Invalidates packet
 * pointers. */
static __always_inline int host_translate(struct __sk_buff *skb)
{
	return host_is_translating(skb) ? host_translate_datagram(skb) : 0;
}

/* Restores a reply on its way to the stack, and returns the tc verdict. It then skips the primary
 * plugin's programs, which know its real port. */
static __always_inline int host_restore(struct __sk_buff *skb)
{
	if (!setting(SETTING_HOST_STAND_INS) || !stand_in_restore(skb, NAT_LINK_HOST))
		return PASS;

	/* In Cilium's tunnel, the frame has another interface's MAC. */
	bpf_skb_change_type(skb, PACKET_HOST);

	/* This verdict replaces tc_index with the class, and a bridge must not handle the reply again. */
	skb->tc_classid = skb->tc_index & FROM_POD_LINK;
	return TC_ACT_OK;
}

/* Passes a packet to the host stack, subject to host policy, and returns the tc verdict. For a host
 * that has a policy, to_node restores the reply. */
static __always_inline int host_receive(struct __sk_buff *skb, __u32 sender)
{
	host_policy_call(skb, INGRESS, sender);
	return host_restore(skb);
}

/* Reports whether a packet without a link-layer header needs one, for host_translate or host_restore.
 * An arriving packet keeps that header, so only a reply, which no later program sees, may get it. */
__noinline int host_needs_header(struct __sk_buff *skb, __u32 direction)
{
	struct nat_work *work = nat_scratch();
	const struct nat *reverse;
	struct datagram d = {};
	__be16 ports[2];

	if (!work || datagram_parse(skb, 0, &d) != DATAGRAM_OTHER || !d.udp ||
	    bpf_skb_load_bytes(skb, d.udp, ports, sizeof(ports)))
		return false;
	if (direction == EGRESS)
		return host_ports_may_change(ports[0], ports[1]);

	work->key = (struct nat_tuple){
		.src = d.src, .dst = d.dst, .sport = ports[0], .dport = ports[1],
		.protocol = IPPROTO_UDP, .cluster = NAT_POD_REPLIES,
	};
	reverse = nat_lookup(&work->key);
	return reverse && reverse->backend == NAT_LINK_HOST && !nat_is_expired(reverse);
}

static __always_inline bool l3_needs_translation(struct __sk_buff *skb, enum direction direction)
{
	const bool possible = direction == EGRESS ? host_is_translating(skb) : setting(SETTING_HOST_STAND_INS);

	return possible && host_needs_header(skb, direction);
}
