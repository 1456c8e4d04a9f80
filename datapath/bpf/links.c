/* The host's guard, policy and UDP stand-ins on the interfaces that outside.c and outside_l3.c do not
 * serve: tc ingress and egress on the loopback, container bridges, VPN devices and other software's
 * tunnels. */
#include "lib/drops.h"
#include "lib/ethernet.h"
#include "lib/host_guard.h"
#include "lib/host_l3.h"
#include "lib/identity.h"
#include "lib/net.h"
#include "lib/pod_links.h"
#include "lib/policy_call.h"
#include "lib/policy_programs.h"
#include "lib/settings.h"
#include "lib/udp_host_stand_ins.h"
#include "lib/verdict.h"

/* This pair is for an interface that needs neither guard nor policy. */
SEC("tc")
int from_plain_link(struct __sk_buff *skb)
{
	return !setting(SETTING_HOST_STAND_INS) || is_left_to_pod_link(skb, INGRESS) ? PASS : host_restore(skb);
}

SEC("tc")
int to_plain_link(struct __sk_buff *skb)
{
	const int reason = host_translate(skb);

	return reason ? drop(skb, reason, EGRESS) : PASS;
}

SEC("tc")
int from_link(struct __sk_buff *skb)
{
	if (guard_rejects(skb, ETH_HLEN, INGRESS))
		return drop(skb, DROP_NOT_A_ROUTER, INGRESS);
	return is_left_to_pod_link(skb, INGRESS) ? PASS : host_receive(skb, IDENTITY_WORLD);
}

SEC("tc")
int to_link(struct __sk_buff *skb)
{
	const int reason = guard_rejects(skb, ETH_HLEN, EGRESS) ? DROP_NOT_A_ROUTER : host_translate(skb);

	if (reason)
		return drop(skb, reason, EGRESS);
	return is_left_to_pod_link(skb, EGRESS) ? PASS : host_policy_call(skb, EGRESS, 0);
}

SEC("tc")
int from_link_l3(struct __sk_buff *skb)
{
	return l3_to_stack(skb);
}

SEC("tc")
int to_link_l3(struct __sk_buff *skb)
{
	int reason;

	if (l3_take_redirected(skb))
		return PASS;
	reason = l3_check_leaving(skb);
	if (reason)
		return l3_drop(skb, reason, EGRESS);

	if (!l3_needs_header(skb, EGRESS))
		return PASS;
	reason = packet_add_ethernet(skb) ? host_translate(skb) : DROP_MALFORMED;
	return reason ? drop(skb, reason, EGRESS) : l3_from_stack(skb);
}

char _license[] SEC("license") = "Dual MIT/GPL";
