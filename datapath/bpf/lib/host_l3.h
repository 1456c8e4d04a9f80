/* The host's guard and policy on a device without a link-layer header, such as a VPN's.
 *
 * The policy programs expect an Ethernet header, so the host's own packets get an empty one
 * while it has a policy. The kernel removes it again in a redirect to such a device, and before
 * its stack gets the packet. */
#pragma once

#include "addresses.h"
#include "cluster_tunnel.h"
#include "drops.h"
#include "ethernet.h"
#include "gateway.h"
#include "host_addresses.h"
#include "host_guard.h"
#include "identity.h"
#include "net.h"
#include "origins.h"
#include "outer_headers.h"
#include "pod_side.h"
#include "policy_call.h"
#include "protocols.h"
#include "sender_questions.h"
#include "sent_packets.h"
#include "settings.h"
#include "udp_host_stand_ins.h"
#include "verdict.h"

/* A bit of skb->tc_index, next to HOST_ONLY. The packet was redirected to the device that
 * it was leaving by, and has passed its programs. */
#define L3_REDIRECTED 0x8000

static __always_inline bool l3_take_redirected(struct __sk_buff *skb)
{
	if (!(skb->tc_index & L3_REDIRECTED))
		return false;
	skb->tc_index &= ~L3_REDIRECTED;
	return true;
}

/* Sends a packet on without the Ethernet header that it was given. */
static __always_inline int l3_redirect(struct __sk_buff *skb)
{
	skb->tc_index |= L3_REDIRECTED;
	return bpf_redirect(skb->ifindex, 0);
}

/* The device may be the underlay, where underlay.c decides about these. */
__noinline int l3_is_vxlan(struct __sk_buff *skb)
{
	struct datagram d = {};

	return datagram_parse(skb, 0, &d) == DATAGRAM_VXLAN && d.udp && !lacks_vxlan_header(skb, d.udp);
}

/* Reports whether is_host_packet of host_firewall.h may accept a packet without a header. */
__noinline int l3_needs_policy(struct __sk_buff *skb, __u32 direction)
{
	struct ip_ends ends;
	struct ip_addr own;

	if (!setting(SETTING_HOST_POLICY) || !ip_ends_load(skb, 0, &ends))
		return false;
	if (ip_addr_is_v4(&ends.dst) ? ends.dst.bytes[12] >= 224 : ends.dst.bytes[0] >= 0xfe)
		return true; /* multicast, or link-local */

	own = direction == EGRESS ? ends.src : ends.dst;
	return is_host_address(&own) || is_pod_side(&own) || gateway_is_virtual(&own);
}

static __always_inline bool l3_needs_header(struct __sk_buff *skb, enum direction direction)
{
	return (l3_needs_policy(skb, direction) && !l3_is_vxlan(skb)) || l3_needs_translation(skb, direction);
}

/* Drops a packet without a header. Its flow record needs one. */
static __always_inline int l3_drop(struct __sk_buff *skb, enum drop_reason reason, enum direction direction)
{
	packet_add_ethernet(skb);
	return drop(skb, reason, direction);
}

/* Reports whether a packet without a header is from an address that sender_questions.h asks about. */
__noinline int l3_is_from_asked_node(struct __sk_buff *skb)
{
	struct ip_ends ends;

	return ip_ends_load(skb, 0, &ends) && asked_node_at(&ends.src);
}

/* Chained mode: returns the identity of the own cluster's pod that has sent a packet through the primary
 * plugin's overlay, if the packet needs a tag of origins.h. Otherwise it returns 0. */
__noinline int l3_origin_pod(struct __sk_buff *skb)
{
	const bool v4 = skb->protocol == bpf_htons(ETH_P_IP);
	const struct address *address;
	struct ip_ends ends;
	__u8 head[10];

	if (!origins_are_used() || origin_get(skb) || bpf_skb_load_bytes(skb, 0, head, sizeof(head)))
		return 0;

	const __u8 protocol = head[v4 ? __builtin_offsetof(struct iphdr, protocol) : __builtin_offsetof(struct ipv6hdr, nexthdr)];

	if (protocol == IPPROTO_TCP && tcp_lacks_syn(skb, v4 ? (head[0] & 0x0f) * 4 : sizeof(struct ipv6hdr)))
		return 0;
	if (!ip_ends_load(skb, 0, &ends))
		return 0;

	address = address_lookup(&ends.src);
	return is_behind_plugin(address) && !identity_is_reserved(address->identity) ? address->identity : 0;
}

/* Tags a packet that has got its header. Returns 0. */
__noinline int l3_tag_origin(struct __sk_buff *skb, __u32 pod)
{
	struct packet p;

	return packet_parse(skb, &p) ? origin_tag(skb, &p, pod, 0) : 0;
}

/* Returns the verdict for an arriving packet that still has no header. In chained mode, netfilter
 * may lead it to a pod. */
static __always_inline int l3_to_stack(struct __sk_buff *skb)
{
	int verdict;
	bool asks;
	__u32 pod;

	if (guard_rejects(skb, 0, INGRESS))
		return l3_drop(skb, DROP_NOT_A_ROUTER, INGRESS);
	asks = chained_cluster && may_need_question(skb) && l3_is_from_asked_node(skb) && !l3_is_vxlan(skb);
	pod = chained_cluster ? l3_origin_pod(skb) : 0;
	if (!asks && !pod && !l3_needs_header(skb, INGRESS))
		return PASS;
	if (!packet_add_ethernet(skb))
		return drop(skb, DROP_MALFORMED, INGRESS);

	if (pod)
		l3_tag_origin(skb, pod);
	if (asks && (verdict = ask_for_sender(skb)) != PASS)
		return verdict == TC_ACT_SHOT ? drop(skb, DROP_NO_TUNNEL, INGRESS) : verdict;
	return host_receive(skb, IDENTITY_WORLD);
}

/* Returns why a packet without a header must not leave, or 0. Records it if it is the host's. */
static __always_inline int l3_check_leaving(struct __sk_buff *skb)
{
	if (guard_rejects(skb, 0, EGRESS))
		return DROP_NOT_A_ROUTER;
	if (escapes_tunnel(skb, 0) && !l3_is_vxlan(skb))
		return DROP_UNENCRYPTED;

	if (!skb->ingress_ifindex)
		sent_by_host_l3(skb);
	return 0;
}

/* A tail call replaces only this function, so its caller gets the verdict. The function is
 * global, because the verifier would otherwise take that for a constant. */
__noinline int l3_egress_verdict(struct __sk_buff *skb)
{
	return host_policy_call(skb, EGRESS, 0);
}

/* Returns the verdict for a leaving packet that was given a header. */
static __always_inline int l3_from_stack(struct __sk_buff *skb)
{
	return l3_egress_verdict(skb) == PASS ? l3_redirect(skb) : TC_ACT_SHOT;
}
