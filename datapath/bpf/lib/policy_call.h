/* Tail calls to the policy programs, and the return path from them. */
#pragma once

#include "drops.h"
#include "identity.h"
#include "net.h"
#include "policy_programs.h"
#include "verdict.h"

/* Clears and returns MARK_ALLOWED or MARK_FOR_PROXY, or returns 0. */
static __always_inline __u32 policy_take_mark(struct __sk_buff *skb)
{
	const __u32 mark = skb->mark;

	if (mark != MARK_ALLOWED && mark != MARK_FOR_PROXY)
		return 0;
	skb->mark = 0;
	return mark;
}

/* Passes a packet to the host stack, even if the interface's MAC has changed. */
static __always_inline int pass_to_proxy(struct __sk_buff *skb)
{
	bpf_skb_change_type(skb, PACKET_HOST);
	return forwarded(skb, EGRESS, PASS);
}

/* Tail-calls the policy program with the sender's identity, and drops the packet if
 * none is loaded. */
static __always_inline int policy_call(struct __sk_buff *skb, enum direction direction, __u32 sender)
{
	skb->cb[0] = sender;
	bpf_tail_call(skb, &policy_programs, direction);
	return drop(skb, DROP_POLICY, direction);
}

/* Tail-calls the host policy program for a packet that may be the host's own, and
 * passes the packet if none is loaded. */
static __always_inline int host_policy_call(struct __sk_buff *skb, enum direction direction, __u32 sender)
{
	skb->cb[0] = sender;
	if (chained_cluster)
		skb->cb[CB_BALANCE] = false;
	bpf_tail_call(skb, &policy_programs, direction == EGRESS ? PROGRAM_FROM_NODE : PROGRAM_TO_NODE);
	return PASS;
}

/* In chained mode a host firewall covers node ports, so it precedes the load balancer and
 * calls that itself. Returns if there is no firewall, and in CNI mode. */
static __always_inline void host_policy_before_balance(struct __sk_buff *skb, __u32 sender)
{
	if (!chained_cluster)
		return;
	skb->cb[0] = sender;
	skb->cb[CB_BALANCE] = true;
	bpf_tail_call(skb, &policy_programs, PROGRAM_TO_NODE);
}
