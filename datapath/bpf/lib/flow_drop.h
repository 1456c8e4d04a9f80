/* Flow events for dropped packets. Drops are rare, so the packet is parsed again. */
#pragma once

#include <linux/udp.h>

#include "drops.h"
#include "echo.h"
#include "endpoints.h"
#include "flow_metadata.h"
#include "flow_parse.h"
#include "flow_table.h"
#include "net.h"
#include "outer_headers.h"
#include "protocols.h"

/* Sets the counters of w->fresh to this one packet. */
static __always_inline void flow_count_single(struct flow_work *w, bool sent)
{
	struct flow_counts *total = &w->fresh.total;

	total->packets[FLOW_SENT] = sent;
	total->packets[FLOW_RECEIVED] = !sent;
	total->bytes[FLOW_SENT] = sent ? w->len : 0;
	total->bytes[FLOW_RECEIVED] = sent ? 0 : w->len;
}

#define VXLAN_HEADERS (sizeof(struct udphdr) + 8 + ETH_HLEN)

static __always_inline bool flow_has_echo_port(__be16 one, __be16 other)
{
	return one == bpf_htons(ECHO_PORT) || other == bpf_htons(ECHO_PORT);
}

/* Reports whether the packet in the scratch space is an agent's probe, bare or in
 * VXLAN. Probes are dropped whenever one node learns of another first, and are not user
 * traffic. */
__noinline int flow_is_probe(struct __sk_buff *skb)
{
	const struct flow_work *w = flow_scratch();
	struct ports ports;
	__u8 ip[10];
	__u32 at;
	bool v4;

	if (!w || w->key.protocol != IPPROTO_UDP || endpoint_lookup(&w->key.local))
		return false;
	if (flow_has_echo_port(w->key.local_port, w->key.remote_port))
		return true;
	at = w->transport + VXLAN_HEADERS;
	if (w->later_fragment ||
	    (w->key.local_port != bpf_htons(vxlan_port) && w->key.remote_port != bpf_htons(vxlan_port)) ||
	    !flow_load(skb, at, ip, sizeof(ip)))
		return false;
	v4 = ip[0] >> 4 == 4;
	if ((v4 ? ip[__builtin_offsetof(struct iphdr, protocol)] : ip[__builtin_offsetof(struct ipv6hdr, nexthdr)]) !=
	    IPPROTO_UDP)
		return false;
	at += v4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);
	return flow_load(skb, at, &ports, sizeof(ports)) && flow_has_echo_port(ports.source, ports.dest);
}

/* Reports a drop, with the packet's sender as the source. Returns 0. */
__noinline int flow_drop(struct __sk_buff *skb, __u32 reason, __u32 direction)
{
	struct flow_work *w = flow_scratch();
	const bool sent = direction == EGRESS;
	bool is_ip;

	if (!w)
		return 0;
	is_ip = flow_parse_network(skb, sent);
	if (is_ip)
		flow_parse_transport(skb, sent);
	if (flow_is_probe(skb) || !flow_may_report(reason))
		return 0;
	w->fresh.state = sent ? w->flags << 8 : w->flags | STATE_INBOUND;
	if (is_ip) {
		flow_describe(skb, w);
	} else {
		__builtin_memset(&w->key, 0, sizeof(w->key));
		w->len = skb->len;
	}
	w->fresh.state &= ~(STATE_ENCRYPTED | STATE_REDIRECTED);
	flow_count_single(w, sent);
	return flow_report(&w->key, &w->fresh, EVENT_DROPPED, reason, skb->ifindex);
}
