/* The exits of the tc programs. Every dropped packet leaves through drop(), which
 * counts it by reason and direction, and every forwarded one through forwarded(). */
#pragma once

#include "drops.h"
#include "flow_drop.h"
#include "flow_table.h"
#include "net.h"

/* Counts a dropped packet, and reports it as a flow unless it is link-local noise. */
static __always_inline void record_drop(struct __sk_buff *skb, enum drop_reason reason, enum direction direction)
{
	count_drop(reason, direction, skb->len);
	if (flows_enabled && reason != DROP_IPV6_LINK_LOCAL)
		flow_drop(skb, reason, direction);
}

static __always_inline int drop(struct __sk_buff *skb, enum drop_reason reason, enum direction direction)
{
	record_drop(skb, reason, direction);
	return TC_ACT_SHOT;
}

/* Marks where a packet is forwarded: to a pod, the tunnel, an external client or the
 * host stack. Packets that the programs ignore, such as ARP, or respond to themselves,
 * do not pass through here. */
static __always_inline int forwarded(struct __sk_buff *skb, enum direction direction, int verdict)
{
	return verdict;
}
