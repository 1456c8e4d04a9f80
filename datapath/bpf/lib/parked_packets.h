/* Keeps a packet's payload on this node while its headers make a round trip; see
 * backend_confirmation.h. The tunnel may be unencrypted where the primary plugin's network is
 * not, and its MTU is smaller. */
#pragma once

#include "nat_packet.h"
#include "net.h"
#include "transport_checksum.h"

/* SYNs have a ring of their own, which no flood of datagrams overwrites. Its tickets have this bit. */
#define PARKED_SYN_TICKET 0x80000000
#define PARKED_DATAGRAM_SLOTS 1024
#define PARKED_SYN_SLOTS 256
#define PARKED_SLOTS (PARKED_DATAGRAM_SLOTS + PARKED_SYN_SLOTS)
#define PARKED_SLOT_BYTES 224
/* Enough for a jumbo frame. */
#define PARKED_SLOTS_PER_PACKET 42

/* Where and how a packet continues. */
struct parking {
	__u64 since; /* in ns since boot */
	__u32 link; /* a pod's veth, the host's egress interface, or 0 to follow the host's routes */
	__u32 mark;
	__u16 len; /* from the transport header on, or 0 if the packet could not be kept */
	__u16 from_pod;
	__u32 pad;
};

/* A packet takes consecutive slots. Their tickets show whether later packets have overwritten them. */
struct parked_slot {
	__u64 ticket;
	struct parking parking; /* only in a packet's first slot */
	__u8 bytes[PARKED_SLOT_BYTES];
};

/* The two rings, and then an entry for each that counts its tickets. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, PARKED_SLOTS + 2);
	__type(key, __u32);
	__type(value, struct parked_slot);
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} parked_packets SEC(".maps");

static __always_inline struct parked_slot *parked_slot_of(__u32 ticket)
{
	const __u32 index = ticket & PARKED_SYN_TICKET ? PARKED_DATAGRAM_SLOTS + ticket % PARKED_SYN_SLOTS
						       : ticket % PARKED_DATAGRAM_SLOTS;

	return bpf_map_lookup_elem(&parked_packets, &index);
}

/* Returns the number of bytes that belong into the slot for an offset. Linux 6.1 learns that it is
 * not 0 only from the addition. */
static __always_inline __u64 parked_slot_len(const struct __sk_buff *skb, __u32 at)
{
	__u64 last = skb->len - at - 1;

	OPAQUE(last);
	if (last >= PARKED_SLOT_BYTES)
		last = PARKED_SLOT_BYTES - 1;
	OPAQUE(last);
	return last + 1;
}

/* Copies the packet from an offset into one slot. Returns false if that fails. */
__noinline int parked_slot_fill(struct __sk_buff *skb, __u32 ticket, __u32 at)
{
	struct parked_slot *slot = parked_slot_of(ticket);
	const __u64 len = parked_slot_len(skb, at);

	if (!slot)
		return false;

	*(volatile __u64 *)&slot->ticket = ticket;
	__builtin_memset(slot->bytes, 0, sizeof(slot->bytes));
	return !bpf_skb_load_bytes(skb, at, slot->bytes, len);
}

/* The reverse of parked_slot_fill. Adds the slot's bytes to *sum. */
__noinline int parked_slot_drain(struct __sk_buff *skb, __u32 ticket, __u32 at, __u32 *sum)
{
	struct parked_slot *slot = parked_slot_of(ticket);
	const __u64 len = parked_slot_len(skb, at);

	if (!slot || !sum || bpf_skb_store_bytes(skb, at, slot->bytes, len, 0))
		return false;

	*sum = bpf_csum_diff(NULL, 0, (__be32 *)slot->bytes, sizeof(slot->bytes), *sum);
	return *(volatile __u64 *)&slot->ticket == ticket;
}

/* Copies a packet from its transport header on, and sets *ticket. transport is the result of
 * alias_transport. Returns the packet's record, in which the caller sets the way on, or NULL. */
static __always_inline struct parking *packet_park(struct __sk_buff *skb, const struct packet *p, __u32 transport,
						   __u32 *ticket)
{
	const bool tcp = (transport & 0xff) == IPPROTO_TCP;
	const __u32 at = transport >> 8, counter_index = PARKED_SLOTS + tcp;
	struct parked_slot *counter = bpf_map_lookup_elem(&parked_packets, &counter_index);
	__u32 len = skb->len - at, slots;
	struct parked_slot *first;

	/* No helper could make it a batch of datagrams again. */
	if (skb->gso_size || len > PARKED_SLOTS_PER_PACKET * PARKED_SLOT_BYTES)
		len = 0;
	slots = len ? (len + PARKED_SLOT_BYTES - 1) / PARKED_SLOT_BYTES : 1;
	if (!counter)
		return NULL;

	/* A packet's later tickets must not reach the bit. */
	*ticket = __sync_fetch_and_add(&counter->ticket, (__u64)slots) % (PARKED_SYN_TICKET / 2);
	if (tcp)
		*ticket |= PARKED_SYN_TICKET;
	for (__u32 i = 0; i < PARKED_SLOTS_PER_PACKET && i < slots; i++) {
		if (!parked_slot_fill(skb, *ticket + i, at + i * PARKED_SLOT_BYTES))
			return NULL;
	}

	first = parked_slot_of(*ticket);
	if (!first)
		return NULL;

	/* The field may have been left to the hardware. A fragment's is complete, and stays. */
	if (!p->fragment)
		*(__be16 *)(first->bytes + checksum_offset(transport)) = 0;
	first->parking.since = bpf_ktime_get_coarse_ns();
	first->parking.len = len;
	return &first->parking;
}

/* Returns the record of a parked packet, or NULL if it has been overwritten. */
static __always_inline const struct parking *parking_of(__u32 ticket)
{
	const struct parked_slot *first = parked_slot_of(ticket);

	return first && first->ticket == ticket ? &first->parking : NULL;
}

/* Makes a packet of its returned headers again. Returns false if it is lost. */
__noinline int packet_unpark(struct __sk_buff *skb, const struct packet *p, __u32 transport, __u32 ticket)
{
	const struct parking *parking = parking_of(ticket);
	const __u32 at = transport >> 8;
	__u32 sum = 0, len;

	if (!p || !parking || !transport)
		return false;
	len = parking->len;
	if (!len || bpf_skb_change_tail(skb, at + len, 0))
		return false;

	for (__u32 i = 0; i < PARKED_SLOTS_PER_PACKET && i * PARKED_SLOT_BYTES < len; i++) {
		if (!parked_slot_drain(skb, ticket + i, at + i * PARKED_SLOT_BYTES, &sum))
			return false;
	}

	return p->fragment || checksum_store(skb, (const struct nat_addresses *)p, transport, at, sum);
}
