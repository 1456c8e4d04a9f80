/* External traffic to node ports and external IPs on a device without a link-layer header,
 * such as tailscale0 or wg0: tc ingress and egress, in cni mode.
 *
 * The NAT expects an Ethernet header, so a packet that may need the NAT gets an empty one.
 * The kernel removes it again in a redirect to such a device, and before its stack gets
 * the packet. Unlike outside.c, these programs do not route natively. */
#include "lib/drops.h"
#include "lib/ethernet.h"
#include "lib/external_frontends.h"
#include "lib/host_guard.h"
#include "lib/host_l3.h"
#include "lib/identity.h"
#include "lib/nat_forward.h"
#include "lib/nat_reply.h"
#include "lib/net.h"
#include "lib/policy_call.h"
#include "lib/sender_questions.h"
#include "lib/udp_host_stand_ins.h"
#include "lib/verdict.h"

/* Reports whether a packet without a link-layer header is TCP or UDP, and certainly not
 * for a frontend. Later programs on the device then see it unchanged. */
__noinline int misses_frontends(struct __sk_buff *skb)
{
	struct ip_addr dst;
	__be16 ports[2];
	__u8 protocol;
	__u32 at;

	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		struct iphdr ip;

		if (bpf_skb_load_bytes(skb, 0, &ip, sizeof(ip)) || (ip.frag_off & bpf_htons(IP_FRAGMENT)))
			return false;
		dst = ip_addr_v4(ip.daddr);
		protocol = ip.protocol;
		at = ip.ihl * 4;
	} else {
		struct ipv6hdr ip;

		if (bpf_skb_load_bytes(skb, 0, &ip, sizeof(ip)))
			return false;
		__builtin_memcpy(&dst, &ip.daddr, sizeof(dst));
		protocol = ip.nexthdr;
		at = sizeof(ip);
	}

	return (protocol == IPPROTO_TCP || protocol == IPPROTO_UDP) &&
	       !bpf_skb_load_bytes(skb, at, ports, sizeof(ports)) && !outside_lookup(&dst, ports[1], protocol);
}

SEC("tc")
int from_outside_l3(struct __sk_buff *skb)
{
	struct packet p;
	int verdict;

	if (!outside_is_used() || !packet_is_ip(skb) || misses_frontends(skb))
		return l3_to_stack(skb);
	if (!packet_add_ethernet(skb))
		return drop(skb, DROP_MALFORMED, INGRESS);
	if (may_need_question(skb) && (verdict = ask_for_sender(skb)) != PASS)
		return verdict == TC_ACT_SHOT ? drop(skb, DROP_NO_TUNNEL, INGRESS) : verdict;
	if (packet_parse(skb, &p) && balance(skb, &p, false, IDENTITY_WORLD, &verdict))
		return verdict;
	if (guard_rejects(skb, ETH_HLEN, INGRESS))
		return drop(skb, DROP_NOT_A_ROUTER, INGRESS);
	return host_receive(skb, IDENTITY_WORLD);
}

/* Reverse-translates the replies of host-network backends. Only a redirect removes the
 * header, so every packet comes here a second time. */
SEC("tc")
int to_outside_l3(struct __sk_buff *skb)
{
	bool reply = false;
	struct packet p;
	__u32 link = 0;
	int reason;

	if (skb->priority == REPLY_TAG) {
		skb->priority = 0;
		return PASS;
	}
	if (l3_take_redirected(skb) || !packet_is_ip(skb))
		return PASS;
	reason = l3_check_leaving(skb);
	if (reason)
		return l3_drop(skb, reason, EGRESS);

	if (!outside_is_used() && !l3_needs_policy(skb, EGRESS) && !l3_needs_translation(skb, EGRESS))
		return PASS;
	reason = packet_add_ethernet(skb) ? host_translate(skb) : DROP_MALFORMED;
	if (reason)
		return drop(skb, reason, EGRESS);

	if (packet_parse(skb, &p) && !nat_host_reply(skb, &p, &link, &reply))
		return drop(skb, DROP_MALFORMED, EGRESS);
	if (!reply)
		return l3_from_stack(skb);

	skb->priority = REPLY_TAG;
	return link && link != skb->ifindex ? bpf_redirect_neigh(link, NULL, 0, 0) : bpf_redirect(skb->ifindex, 0);
}

char _license[] SEC("license") = "Dual MIT/GPL";
