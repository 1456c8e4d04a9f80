/* Who has sent the SYNs and datagrams that this node has lately passed to its network; see
 * sender_questions.h.
 *
 * A packet is known by a print of what neither masquerading nor a load balancer changes. So only
 * a node that has got the packet can ask about it. The host's packets are recorded too, so a pod
 * that displaces its own record becomes an unknown pod, and not the node. */
#pragma once

#include "aliases.h"
#include "identity.h"
#include "net.h"
#include "nodes.h"
#include "protocols.h"

/* For each of TCP and UDP, so that a stream of datagrams displaces no SYN. 2.5 MiB in all. */
#define SENT_PACKET_BITS 15

/* Times are in ticks of 17 ms. A record lasts 2 s. */
#define SENT_TICK_SHIFT 24
#define SENT_LIFETIME 120

/* How much of a datagram's payload its print covers. */
#define PRINTED_PAYLOAD 32

struct sent_packet {
	__u64 print;
	__u32 written;
	__u32 contested; /* when another identity has last sent the same packet, or 0 */
	__u32 identity;
	struct ip_addr pod;
};

/* By the print. An array, because every datagram to the network writes it. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 2 << SENT_PACKET_BITS);
	__type(key, __u32);
	__type(value, struct sent_packet);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} sent_packets SEC(".maps");

/* At a node's first address, only a node port can be a load balancer's target. */
static __always_inline bool is_in_node_port_range(__be16 port)
{
	return bpf_ntohs(port) >= 30000 && bpf_ntohs(port) <= 32767;
}

static __always_inline __u64 print_add(__u64 print, __u64 word)
{
	print = (print ^ word) * 0x9e3779b97f4a7c15ULL;
	return print ^ print >> 32;
}

/* Covers the IPv4 ID or the flow label too, which tell equal datagrams of two sockets apart. */
static __always_inline __u64 datagram_print(struct __sk_buff *skb, __u32 network, __u32 at)
{
	__u64 words[PRINTED_PAYLOAD / 8] = {}, print, len;
	__be16 stated;
	__be32 ip[2];

	if (bpf_skb_load_bytes(skb, network, ip, sizeof(ip)))
		return 0;
	print = skb->protocol == bpf_htons(ETH_P_IP) ? ip[1] & bpf_htonl(0xffff0000) : ip[0] & bpf_htonl(0xfffff);
	print = print_add(0, print);

	if (bpf_skb_load_bytes(skb, at + 4, &stated, sizeof(stated)))
		return 0;
	len = (__u64)bpf_ntohs(stated) - UDP_HEADER_LEN;
	OPAQUE(len);
	if (len > PRINTED_PAYLOAD)
		len = PRINTED_PAYLOAD;
	OPAQUE(len);
	if (len >= 1 && bpf_skb_load_bytes(skb, at + UDP_HEADER_LEN, words, ((len - 1) & (PRINTED_PAYLOAD - 1)) + 1))
		return 0;

	for (int i = 0; i < PRINTED_PAYLOAD / 8; i++)
		print = print_add(print, words[i]);
	return print | 3;
}

/* A SYN is known by its sequence number. */
static __always_inline __u64 sequence_print(__be32 sequence)
{
	return (print_add(0, sequence) | 3) - 1;
}

/* Returns the print of a SYN or, with is_reply, that of the SYN which a SYN-ACK acknowledges. Returns 0
 * for other segments. */
static __always_inline __u64 syn_print(struct __sk_buff *skb, __u32 at, bool is_reply)
{
	const __u8 flags = is_reply ? TCP_SYN | TCP_ACK : TCP_SYN;
	__be32 head[4];

	if (bpf_skb_load_bytes(skb, at, head, sizeof(head)) || (((__u8 *)head)[TCP_FLAGS] & (TCP_SYN | TCP_ACK)) != flags)
		return 0;
	return sequence_print(is_reply ? bpf_htonl(bpf_ntohl(head[2]) - 1) : head[1]);
}

/* Returns the print of a SYN or a datagram, whose lowest bit is set for the latter, or 0. network is the
 * offset of the IP header, and transport is like the result of alias_transport. */
__noinline __u64 packet_print(struct __sk_buff *skb, __u32 network, __u32 transport)
{
	if ((transport & 0xff) == IPPROTO_TCP)
		return syn_print(skb, transport >> 8, false);
	return (transport & 0xff) == IPPROTO_UDP ? datagram_print(skb, network, transport >> 8) : 0;
}

static __always_inline struct sent_packet *sent_packet_slot(__u64 print)
{
	const __u32 index = hash_word(print, SENT_PACKET_BITS) << 1 | (print & 1);

	return print ? bpf_map_lookup_elem(&sent_packets, &index) : NULL;
}

static __always_inline __u32 sent_now(void)
{
	return bpf_ktime_get_coarse_ns() >> SENT_TICK_SHIFT;
}

/* pod is NULL for the host. Returns 0. */
__noinline int sent_print_record(__u64 print, __u32 identity, const struct ip_addr *pod)
{
	struct sent_packet *sent = sent_packet_slot(print);
	__u32 now;

	if (!sent)
		return 0;
	now = sent_now();

	if (sent->print != print)
		sent->contested = 0;
	else if (sent->identity != identity && now - sent->written < SENT_LIFETIME)
		sent->contested = now;

	/* The print is written first and read last, so that it never vouches for another packet's sender. */
	*(volatile __u64 *)&sent->print = print;
	*(volatile __u32 *)&sent->identity = identity;
	if (pod)
		sent->pod = *pod;
	sent->written = now;
	return 0;
}

/* Like sent_print_record. */
__noinline int sent_packet_record(struct __sk_buff *skb, __u32 identity, const struct ip_addr *pod)
{
	return sent_print_record(packet_print(skb, ETH_HLEN, alias_transport(skb)), identity, pod);
}

/* Records a pod's packet that leaves the mesh. */
static __always_inline void sent_by_pod(struct __sk_buff *skb, const struct packet *p, __u32 identity)
{
	if (p->protocol != IPPROTO_TCP || p->fragment || !tcp_lacks_syn(skb, ETH_HLEN + p->header_len))
		sent_packet_record(skb, identity, &p->src);
}

/* Records one of the host's own packets on an uplink. Tunnels between nodes would displace all
 * other datagrams, and no node asks about them. Returns 0. */
__noinline int sent_by_host(struct __sk_buff *skb)
{
	const __be16 *ports;
	struct packet p;

	if (!packet_is_ip(skb) || !packet_parse(skb, &p))
		return 0;
	if (p.protocol == IPPROTO_TCP && tcp_lacks_syn(skb, ETH_HLEN + p.header_len))
		return 0;

	ports = p.protocol == IPPROTO_UDP ? packet_at(skb, ETH_HLEN + p.header_len, 2 * sizeof(*ports)) : NULL;
	if (ports && !is_in_node_port_range(ports[1]) && node_lookup(&p.dst))
		return 0;
	return sent_packet_record(skb, IDENTITY_HOST, NULL);
}

/* Like sent_by_host, on a device without a link-layer header. It reads only plain IP headers. */
__noinline int sent_by_host_l3(struct __sk_buff *skb)
{
	const bool v4 = skb->protocol == bpf_htons(ETH_P_IP);
	struct ip_addr dst;
	__be16 ports[2];
	__u32 protocol, at;

	if (v4) {
		struct iphdr ip;

		if (bpf_skb_load_bytes(skb, 0, &ip, sizeof(ip)) || (ip.frag_off & bpf_htons(IPV4_FRAGMENT_OFFSET)))
			return 0;
		dst = ip_addr_v4(ip.daddr);
		protocol = ip.protocol;
		at = ip.ihl * 4;
	} else {
		struct ipv6hdr ip;

		if (skb->protocol != bpf_htons(ETH_P_IPV6) || bpf_skb_load_bytes(skb, 0, &ip, sizeof(ip)))
			return 0;
		__builtin_memcpy(&dst, &ip.daddr, sizeof(dst));
		protocol = ip.nexthdr;
		at = sizeof(ip);
	}

	if (protocol == IPPROTO_UDP && !bpf_skb_load_bytes(skb, at, ports, sizeof(ports)) &&
	    !is_in_node_port_range(ports[1]) && node_lookup(&dst))
		return 0;
	return sent_print_record(packet_print(skb, 0, at << 8 | protocol), IDENTITY_HOST, NULL);
}

/* Returns the identity that has sent a packet, or the SYN that it acknowledges, and sets *pod to a pod's
 * address. Returns 0 if that is unknown. */
__noinline int sent_packet_sender(struct __sk_buff *skb, struct ip_addr *pod)
{
	const __u32 transport = alias_transport(skb), now = sent_now();
	const volatile struct sent_packet *sent;
	__u64 print = packet_print(skb, ETH_HLEN, transport);
	__u32 identity;

	if (!print && (transport & 0xff) == IPPROTO_TCP)
		print = syn_print(skb, transport >> 8, true);
	sent = sent_packet_slot(print);
	if (!pod || !sent || now - sent->written >= SENT_LIFETIME ||
	    (sent->contested && now - sent->contested < SENT_LIFETIME))
		return 0;

	identity = sent->identity;
	*pod = ((const struct sent_packet *)sent)->pod;
	asm volatile("" ::: "memory");
	return sent->print == print ? identity : 0;
}
