/* Records when traffic was last sent to each node, and when the node last replied. The
 * agent probes a node when replies stop, so it needs few probes while they come. */
#pragma once

#include "echo.h"
#include "net.h"
#include "nodes.h"

/* In jiffies, so that a busy node's entry is written once per tick, not per packet. */
struct node_activity {
	__u64 sent_tcp; /* a segment that needs an acknowledgment */
	__u64 sent_other;
	__u64 replied;
};

/* Only nodes that were sent traffic have an entry. A node has up to three in nodes. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, NODES_MAX / 3);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct ip_addr); /* underlay address */
	__type(value, struct node_activity);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} node_activity SEC(".maps");

/* The first bytes of a TCP header, which cover the ports of a UDP one. */
struct activity_header {
	__be16 source, dest;
	__be32 seq, ack;
	__u8 offset; /* the header's length in words, in the upper four bits */
	__u8 flags;
};

#define ACTIVITY_FIN 0x01
#define ACTIVITY_SYN 0x02
#define ACTIVITY_ACK 0x10

/* Reports whether a packet is a probe, which is no evidence about traffic. */
static __always_inline bool activity_is_echo(struct __sk_buff *skb, __u32 protocol, __u32 offset)
{
	__be16 ports[2];

	return protocol == IPPROTO_UDP && !bpf_skb_load_bytes(skb, offset, ports, sizeof(ports)) &&
	       (ports[0] == bpf_htons(ECHO_PORT) || ports[1] == bpf_htons(ECHO_PORT));
}

/* These two are global functions, so that the verifier checks each once. offset is that
 * of the transport header. They copy node, because Linux 6.1 rejects a global function's
 * argument as a map key. They return 1 if the entry was already written in this jiffy. */
__noinline int activity_record_sent(struct __sk_buff *skb, const struct ip_addr *node, __u32 protocol, __u32 offset)
{
	const __u64 now = bpf_jiffies64();
	struct node_activity *a;
	struct activity_header tcp;
	struct ip_addr key;

	if (!node)
		return 0;
	key = *node;
	a = bpf_map_lookup_elem(&node_activity, &key);
	if (a && (protocol == IPPROTO_TCP ? a->sent_tcp : a->sent_other) == now)
		return 1;
	if (activity_is_echo(skb, protocol, offset))
		return 0;
	/* Nothing replies to a bare ACK or an RST. */
	if (protocol == IPPROTO_TCP && (bpf_skb_load_bytes(skb, offset, &tcp, sizeof(tcp)) ||
					(!(tcp.flags & (ACTIVITY_SYN | ACTIVITY_FIN)) &&
					 skb->len <= offset + (tcp.offset >> 4) * 4)))
		return 0;
	if (!a) {
		const struct node_activity first = {
			.sent_tcp = protocol == IPPROTO_TCP ? now : 0,
			.sent_other = protocol == IPPROTO_TCP ? 0 : now,
		};

		bpf_map_update_elem(&node_activity, &key, &first, BPF_NOEXIST);
	} else if (protocol == IPPROTO_TCP) {
		a->sent_tcp = now;
	} else {
		a->sent_other = now;
	}
	return 0;
}

__noinline int activity_record_received(struct __sk_buff *skb, const struct ip_addr *node, __u32 protocol, __u32 offset)
{
	const __u64 now = bpf_jiffies64();
	struct node_activity *a;
	struct activity_header tcp;
	struct ip_addr key;

	if (!node)
		return 0;
	key = *node;
	a = bpf_map_lookup_elem(&node_activity, &key);
	if (a && a->replied == now)
		return 1;
	if (!a || activity_is_echo(skb, protocol, offset))
		return 0;
	/* A new connection does not show that our packets arrive. */
	if (protocol == IPPROTO_TCP && (bpf_skb_load_bytes(skb, offset, &tcp, sizeof(tcp)) || !(tcp.flags & ACTIVITY_ACK)))
		return 0;
	a->replied = now;
	return 0;
}

static __always_inline bool activity_sent(struct __sk_buff *skb, const struct packet *p, const struct node *to)
{
	return activity_record_sent(skb, &to->address, p->protocol, ETH_HLEN + p->header_len);
}

static __always_inline bool activity_received(struct __sk_buff *skb, const struct packet *p, const struct node *from)
{
	return activity_record_received(skb, &from->address, p->protocol, ETH_HLEN + p->header_len);
}
