/* Pod egress in chained mode: tc ingress on the host side of a veth that another CNI
 * plugin created, ahead of that plugin's bridge or routes. Packets to other clusters
 * are tunneled from here, before anything can source-NAT them, as are those of
 * lib/cluster_tunnel.h. All others pass, subject to policy, and so do the replies of
 * lib/foreign_nat.h. */
#include "lib/addresses.h"
#include "lib/alias_ranges.h"
#include "lib/attempts.h"
#include "lib/auth_roles.h"
#include "lib/backend_confirmation.h"
#include "lib/cilium.h"
#include "lib/cluster_tunnel.h"
#include "lib/drops.h"
#include "lib/endpoints.h"
#include "lib/expected_backend.h"
#include "lib/expected_identity.h"
#include "lib/flow_stats.h"
#include "lib/flow_track.h"
#include "lib/foreign_nat.h"
#include "lib/gateway.h"
#include "lib/handover.h"
#include "lib/handover_stage.h"
#include "lib/held_netfilter.h"
#include "lib/identity.h"
#include "lib/learned_addresses.h"
#include "lib/left_neighbors.h"
#include "lib/nat_reply.h"
#include "lib/net.h"
#include "lib/origins.h"
#include "lib/peer_scope.h"
#include "lib/pod_balance.h"
#include "lib/policy_cache.h"
#include "lib/policy_call.h"
#include "lib/policy_programs.h"
#include "lib/real_node_ips.h"
#include "lib/reject.h"
#include "lib/returned_flows.h"
#include "lib/send.h"
#include "lib/sent_packets.h"
#include "lib/socket_backends.h"
#include "lib/udp_host_stand_ins.h"
#include "lib/verdict.h"

/* Tail-calls the egress policy for a packet that matches no endpoint. The policy
 * program identifies the pod by its interface. Returns if it is not loaded. */
static __always_inline void policy_call_by_link(struct __sk_buff *skb, __u32 mark)
{
	if (mark != MARK_ALLOWED)
		bpf_tail_call(skb, &policy_programs, PROGRAM_EGRESS);
}

/* Returns the bits for the origin of a pod's packet to an identity. */
static __always_inline __u32 origin_bits_to(const struct __sk_buff *skb, __u32 peer, __u32 mark)
{
	const bool asks = mark == MARK_ALLOWED && skb->cb[CB_ALLOWED_PEER] == PEER_UNCHECKED && origins_of_own_pods();

	return (peer == IDENTITY_REMOTE_NODE ? ORIGIN_FOR_NODES : 0) | (asks && !beside_cilium ? ORIGIN_ASKS : 0);
}

/* Passes a packet with MARK_HELD to the stack, past the primary plugin's programs for the pod. */
static __always_inline int pass_held(struct __sk_buff *skb)
{
	skb->mark = 0;
	bpf_skb_change_type(skb, PACKET_HOST);

	/* This verdict replaces tc_index with the class. */
	skb->tc_classid = skb->tc_index | FROM_POD_LINK;
	return TC_ACT_OK;
}

/* Leaves a packet to the primary plugin. src is NULL if its source is not the pod's. */
static __always_inline int to_plugin(struct __sk_buff *skb, const struct packet *p, const struct endpoint *src,
				     __u32 peer, __u32 mark)
{
	if (!src) {
		skb->tc_index |= NO_PEER_REQUEST;
		policy_call_by_link(skb, mark);
		return host_policy_call(skb, INGRESS, IDENTITY_WORLD);
	}
	count_outside_tunnel(skb, p, src, peer, mark);
	if (skips_cilium_to_proxy(skb, p))
		return TC_ACT_OK;
	if (identity_is_reserved(peer))
		sent_by_pod(skb, p, src->identity);
	if (!is_tcp_data(skb, p) && origin_may_matter(peer))
		origin_tag(skb, p, src->identity, origin_bits_to(skb, peer, mark));
	return host_receive(skb, src->identity);
}

/* Reports whether a packet to an address of this cluster takes the tunnel. */
static __always_inline bool takes_tunnel(struct __sk_buff *skb, const struct endpoint *src,
					 const struct address *address)
{
	if (address->kind != ADDRESS_REMOTE)
		return false;
	if (address->identity)
		return src && pair_is_tunneled(src->identity, address->identity);
	/* The primary plugin has no route to a numbered node's pod-side address. */
	return numbered_cluster || tunnel_track(skb, TUNNEL_RETURNS);
}

/* Returns why a packet for a backend of this cluster must not be sent, by what this node knows, or 0.
 * lib/backend_confirmation.h covers what it may have missed. */
__noinline int check_cluster_backend(struct __sk_buff *skb, const struct packet *p, __u32 backend)
{
	const struct address *address;
	const struct endpoint *ep;
	struct ip_addr dst;

	if (!p || identity_cluster(backend) != own_cluster)
		return 0;
	dst = p->dst; /* Linux 6.1 rejects a global function's argument as a map key. */
	address = address_lookup(&dst);
	ep = address && address->kind == ADDRESS_REMOTE ? NULL : endpoint_lookup(&dst);
	if (ep)
		return endpoint_refuses(skb, ep, backend);

	/* Only its own node knows a pod's former identities, and a UDP socket may outlive one. */
	if (is_replaced(&dst) || (p->protocol == IPPROTO_TCP && backend_identity(&dst) != backend))
		return DROP_MOVED;
	return 0;
}

SEC("tc")
int from_chained_pod(struct __sk_buff *skb)
{
	__u32 mark = policy_take_mark(skb);
	const struct address *address;
	const struct endpoint *src;
	struct packet p;
	__u32 backend;
	int verdict;

	if (skb->mark == MARK_HELD)
		return pass_held(skb);

	origin_clear(skb);
	skb->tc_index |= FROM_POD_LINK;
	OPAQUE(skb); /* Otherwise the compiler keeps a pointer to tc_index, which the verifier rejects. */
	if (mark == MARK_FOR_PROXY) {
		verdict = pass_to_proxy(skb);
		return beside_cilium ? TC_ACT_OK : verdict;
	}
	if (skb->mark == MARK_REFUSAL)
		return pod_take_refusal(skb);
	if (!packet_is_ip(skb) || !packet_parse(skb, &p)) {
		verdict = left_neighbor_respond(skb);
		if (verdict == PASS)
			policy_call_by_link(skb, mark);
		return verdict;
	}
	if (p.protocol == IPPROTO_ICMPV6 && (verdict = left_neighbor_respond(skb)) != PASS)
		return verdict;
	src = endpoint_lookup(&p.src);
	if (src && src->ifindex != skb->ifindex)
		src = NULL;
	OPAQUE(src);
	if (src && mark != MARK_ALLOWED) {
		if (!packet_has_vlan(skb) && pod_balance(skb, &p, src, &verdict))
			return verdict;
		if (src->flags & ENDPOINT_POLICY) {
			if (!policy_cache_allows(skb, src->ifindex, EGRESS, 0))
				return policy_call(skb, EGRESS, src->identity);
			mark = MARK_ALLOWED;
		}
	}
	if (src && (src->flags & ENDPOINT_SERVES_NAT) && nat_reply(skb, &p, EGRESS, &verdict))
		return verdict;
	/* Our policies have skipped this packet, so it is Cilium's even if the stage has changed. */
	if (handover && mark == MARK_ALLOWED && skb->cb[CB_ALLOWED_PEER] == PEER_LEFT_TO_CILIUM)
		return PASS;
	if (in_both_meshes(&p.dst)) {
		/* The policy proxy's replies need our programs. */
		const bool reinjected = mark == MARK_ALLOWED && !skb->cb[CB_ALLOWED_PEER];

		if (!src || (!reinjected && handover_leaves(skb)))
			return PASS;
		if (!handover_track(skb, true))
			return drop(skb, DROP_TABLE_FULL, EGRESS);
	}
	backend = src ? pod_expects(skb, &p, src) : 0;
	if (backend && (verdict = check_cluster_backend(skb, &p, backend)))
		return refuse_from_pod(skb, &p, verdict);
	address = address_lookup(&p.dst);
	if ((!address || address->kind == ADDRESS_BLACKHOLE) && gateway_is_virtual(&p.dst))
		return to_plugin(skb, &p, src, IDENTITY_INGRESS, mark);
	if (!address && src && !real_ip_route(skb, &p, src->identity, mark, &address))
		return refuse_from_pod(skb, &p, DROP_TABLE_FULL);
	if (!address || (address->owner == own_cluster && !takes_tunnel(skb, src, address)) || packet_has_vlan(skb) ||
	    (src && takes_own_network(skb, src, address, mark))) {
		if (src && backend && entries_are_in_doubt() && !is_returned(skb, mark) && needs_confirmation(skb, &p, backend)) {
			count_outside_tunnel(skb, &p, src, backend, mark);
			return confirmation_request(skb, &p, backend, src->ifindex, true);
		}
		return to_plugin(skb, &p, src, address ? address->identity : IDENTITY_WORLD, mark);
	}

	if (!src)
		return drop(skb, DROP_SPOOFED_ADDRESS, EGRESS);
	if (__builtin_memcmp(p.mac, src->mac, ETH_ALEN))
		return drop(skb, DROP_SPOOFED_MAC, EGRESS);
	if (address->kind != ADDRESS_REMOTE)
		return drop(skb, DROP_UNUSED_ADDRESS, EGRESS);
	if (address->owner != own_cluster && foreign_nat_applies(src, address->identity) && !in_both_meshes(&p.dst) &&
	    foreign_nat_is_reply(skb) && !scope_hides(address->owner, src->identity))
		return to_plugin(skb, &p, src, address->identity, mark);
	return send_from_pod(skb, &p, src, address, mark, backend);
}

/* tc egress on cilium_host, through which the host stack reaches Cilium's pods. */
SEC("tc")
int to_cilium_host(struct __sk_buff *skb)
{
	const struct endpoint *ep;
	__u8 macs[2 * ETH_ALEN];
	struct packet p;
	int reason;

	/* The program of links.c may run later, and a parked datagram has lost the socket that knows its stand-in. */
	reason = host_translate(skb);
	if (reason)
		return drop(skb, reason, EGRESS);

	if (!packet_is_ip(skb) || !packet_parse(skb, &p))
		return PASS;
	ep = skips_cilium_from_proxy(skb, &p) ? endpoint_lookup(&p.dst) : NULL;
	if (!ep)
		return confirm_for_host(skb);

	__builtin_memcpy(macs, ep->mac, ETH_ALEN);
	__builtin_memcpy(macs + ETH_ALEN, ep->host_mac, ETH_ALEN);
	if (bpf_skb_store_bytes(skb, 0, macs, sizeof(macs), 0))
		return drop(skb, DROP_MALFORMED, INGRESS);
	return bpf_redirect(ep->ifindex, 0); /* through the policy program on the veth */
}

char _license[] SEC("license") = "Dual MIT/GPL";
