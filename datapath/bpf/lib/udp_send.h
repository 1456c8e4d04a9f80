/* The datagrams of unconnected UDP sockets.
 *
 * A socket keeps one backend for each address that it sends to, while that backend may get new
 * connections. Each backend port in turn belongs to one of the socket's addresses, which replies
 * get as their sender. Other addresses need one of udp_stand_ins.h, or else another backend.
 * Without either, nothing shows which address a reply is for, so it gets no sender.
 *
 * Threads may share a socket, and can be preempted. So whoever takes something writes first,
 * and then checks that no other thread has done the same. */
#pragma once

#include "net.h"
#include "services.h"
#include "socket_backends.h"
#include "socket_choice.h"
#include "socket_translations.h"
#include "udp_direct.h"
#include "udp_sockets.h"
#include "udp_stand_ins.h"

/* The backend number for a peer that is addressed directly. */
#define UDP_NO_SERVICE 0xffffffff
/* How many backends are drawn, and how many stand-ins are tried, to find a free one. */
#define UDP_ATTEMPTS 16

/* One datagram's translation. */
struct udp_send {
	struct translation_key dialed; /* the key of its udp_choice */
	struct translation_key sent; /* the backend, or a stand-in */
	struct ip_addr real_address;
	__u32 number; /* of the backend */
	__be16 real_port;
	__u8 pad[2];
};

static __always_inline bool udp_is_dialed(const struct udp_send *s, const struct ip_addr *address, __be16 port)
{
	return port == s->dialed.port && ip_addr_equal(address, &s->dialed.address);
}

static __always_inline __be16 udp_stands_in_for(const struct udp_send *s)
{
	return s->sent.port == s->real_port ? 0 : s->real_port;
}

static __always_inline void udp_use_backend(struct udp_send *s)
{
	s->sent.address = s->real_address;
	s->sent.port = s->real_port;
}

/* Puts a choice back into the cache, from the socket's records. Reports whether there is one. */
__noinline int udp_restore_choice(struct bpf_sock_addr *ctx, const struct translation_key *dialed)
{
	const struct udp_backend *record;
	struct udp_choice choice = {};
	struct udp_walk walk;

	if (!dialed || !udp_walk_begin(&walk, ctx->sk, 0))
		return false;
	walk.key = *dialed;
	record = udp_choice_find(&walk);
	if (!record)
		return false;

	choice.number = udp_backend_number(record);
	choice.port = record->backend.port;
	bpf_map_update_elem(&translations, &walk.key, &choice, BPF_NOEXIST);
	return true;
}

static __always_inline struct udp_choice *udp_choice_of(struct bpf_sock_addr *ctx, const struct translation_key *dialed)
{
	struct udp_choice *choice = bpf_map_lookup_elem(&translations, dialed);

	return choice || !udp_restore_choice(ctx, dialed) ? choice : bpf_map_lookup_elem(&translations, dialed);
}

/* Returns the number of the backend that a socket's datagrams to an address have gone to, or 0. */
static __noinline __u32 udp_kept_backend(struct bpf_sock_addr *ctx, const struct peer *dialed)
{
	const struct translation_key key = udp_choice_key(ctx, dialed);
	const struct udp_choice *choice = bpf_map_lookup_elem(&translations, &key);

	return choice ? choice->number : 0;
}

/* Replaces the backend with the number kept, or 0, by s->number. Returns the choice, which has
 * another number if another thread was faster. */
static __noinline struct udp_choice *udp_propose(const struct udp_send *s, __u64 kept)
{
	const struct udp_choice first = { .number = s->number };
	struct udp_choice *choice;

	bpf_map_update_elem(&translations, &s->dialed, &first, BPF_NOEXIST);
	choice = bpf_map_lookup_elem(&translations, &s->dialed);
	if (choice && __sync_val_compare_and_swap(&choice->number, kept, (__u64)s->number) == kept)
		choice->port = 0;
	return choice;
}

/* Reports whether the replies from s->sent belong to another Service address, or through a
 * stand-in to a direct peer. */
__noinline int udp_is_taken(struct bpf_sock_addr *ctx, const struct udp_send *s)
{
	const struct translation *cached;
	const struct udp_choice *choice;
	const struct backend *backend;
	struct translation_key key;
	struct peer owner = {};
	__u32 number;

	if (!s)
		return false;
	key = s->sent;
	cached = bpf_map_lookup_elem(&translations, &key);
	if (cached)
		owner = (struct peer){ cached->address, cached->port };
	else if (!udp_recall(ctx, &key, &owner))
		return false;
	if (udp_is_dialed(s, &owner.address, owner.port))
		return false;
	if (!owner.port) /* See udp_claim_for_nobody. */
		return true;
	if (ctx->sk->state == BPF_TCP_ESTABLISHED && ctx->sk->dst_port == key.port)
		return true;

	/* The owner may have moved on. */
	key.address = owner.address;
	key.port = owner.port;
	key.cluster = SPACE_UDP_CHOICES;
	choice = udp_choice_of(ctx, &key);
	number = choice ? choice->number : 0;
	backend = lazy_lookup(&backends_slot, &number);
	return number == UDP_NO_SERVICE || (backend && ip_addr_equal(&backend->address, &s->real_address));
}

/* Makes the replies from s->sent come from s->dialed. Returns false if they belong to another
 * address. */
__noinline int udp_claim(struct bpf_sock_addr *ctx, const struct udp_send *s)
{
	struct translation_key key;
	struct translation dialed;
	__u64 flags;

	if (!s)
		return false;
	key = s->sent;
	dialed = (struct translation){ s->dialed.address, s->dialed.port, udp_stands_in_for(s) };

	flags = bpf_map_lookup_elem(&translations, &key) ? BPF_ANY : BPF_NOEXIST;
	if (udp_direct_find(ctx, &key, false) || udp_is_taken(ctx, s))
		return false;
	if (bpf_map_update_elem(&translations, &key, &dialed, flags) && udp_is_taken(ctx, s))
		return false;
	if (udp_direct_find(ctx, &key, false)) {
		bpf_map_delete_elem(&translations, &key);
		return false;
	}

	udp_remember(ctx, &key, &dialed, s->number);
	return true;
}

/* Lets several addresses use s->sent, so that their datagrams arrive. Its replies then have the
 * unspecified address and port 0, which no application takes for a peer's. Returns 0. */
__noinline int udp_claim_for_nobody(struct bpf_sock_addr *ctx, const struct udp_send *s)
{
	const struct translation *cached;
	struct translation nobody = {};
	struct translation_key key;

	if (!s)
		return 0;
	key = s->sent;
	cached = bpf_map_lookup_elem(&translations, &key);
	if (cached && !cached->port)
		return 0;

	if (ip_addr_is_v4(&key.address))
		nobody.address = ip_addr_v4(0);
	bpf_map_update_elem(&translations, &key, &nobody, BPF_ANY);
	udp_remember(ctx, &key, &nobody, 0);
	return 0;
}

/* Claims a stand-in, and sets s->sent to it. Threads try them in the same order. */
static __always_inline bool udp_claim_stand_in(struct bpf_sock_addr *ctx, struct udp_send *s)
{
	__u64 draw;

	if (!stand_in_works(ctx, &s->sent.address))
		return false;
	stand_in_prepare(ctx, &s->sent.address);

	draw = udp_peer_hash(&s->dialed.address, s->dialed.port);
	for (int i = 0; i < UDP_ATTEMPTS; i++) {
		draw = hash_word(draw + i, 32);
		s->sent.port = bpf_htons(STAND_IN_FIRST + draw % (1 << STAND_IN_BITS));
		if (udp_stands_in_for(s) && udp_claim(ctx, s))
			return true;
	}
	udp_use_backend(s);
	return false;
}

/* Continues with the port of the previous datagram, which keeps the source port that the backend
 * sees. It writes nothing unless the cache has lost the translation. */
static __always_inline bool udp_resume(struct bpf_sock_addr *ctx, struct udp_send *s, const struct udp_choice *choice)
{
	const struct translation *cached;

	if (!choice)
		return false;
	s->sent.port = choice->port;
	if (s->sent.port == s->real_port || (may_be_stand_in(s->sent.port) && stand_in_works(ctx, &s->sent.address))) {
		if (udp_stands_in_for(s))
			stand_in_prepare(ctx, &s->sent.address);
		cached = bpf_map_lookup_elem(&translations, &s->sent);
		if (cached && udp_is_dialed(s, &cached->address, cached->port) && cached->real_port == udp_stands_in_for(s))
			return true;
		if (udp_stands_in_for(s) && udp_claim(ctx, s))
			return true;
	}
	udp_use_backend(s);
	return false;
}

/* Sets the backend of s as socket_choose does. Returns false if there is none. */
__noinline int udp_draw(struct bpf_sock_addr *ctx, const struct frontend *frontend, struct udp_send *s, __u32 kept)
{
	struct peer to = {};

	if (!s)
		return false;
	to.address = s->dialed.address;
	s->number = socket_choose(ctx, frontend, kept, &to);
	s->real_address = to.address;
	s->real_port = to.port;
	udp_use_backend(s);
	return s->number != 0;
}

/* Draws again while a new backend would share its replies with another address. Returns false
 * if the Service has no backend left. */
static __always_inline bool udp_avoid_sharing(struct bpf_sock_addr *ctx, const struct frontend *frontend,
					      struct udp_send *s)
{
	for (int i = 0; i < UDP_ATTEMPTS; i++) {
		if (!udp_direct_find(ctx, &s->sent, false) && !udp_is_taken(ctx, s))
			break;
		if (stand_in_works(ctx, &s->sent.address))
			break;
		if (!udp_draw(ctx, frontend, s, 0))
			return false;
	}
	return true;
}

static __always_inline void udp_send_begin(struct bpf_sock_addr *ctx, struct udp_send *s, const struct peer *peer)
{
	s->dialed = udp_choice_key(ctx, peer);
	s->sent = s->dialed;
	s->sent.cluster = CLUSTER_MESH;
	s->real_address = peer->address;
	s->real_port = peer->port;
	s->number = UDP_NO_SERVICE;
}

static __always_inline void udp_send_end(const struct udp_send *s, struct peer *peer)
{
	peer->address = s->sent.address;
	peer->port = s->sent.port;
}

/* Replaces a Service's address in peer with the socket's backend. Returns false if there is none. */
__noinline int udp_send_to_service(struct bpf_sock_addr *ctx, const struct frontend *frontend, struct peer *peer)
{
	struct udp_choice *choice;
	struct udp_send s = {};
	__u32 kept;

	if (!peer)
		return false;
	udp_send_begin(ctx, &s, peer);
	choice = udp_choice_of(ctx, &s.dialed);
	kept = choice ? choice->number : 0;
	if (!udp_draw(ctx, frontend, &s, kept))
		return false;

	if (s.number != kept) {
		if (!udp_avoid_sharing(ctx, frontend, &s))
			return false;
		choice = udp_propose(&s, kept);
		if (choice && choice->number != s.number && !udp_draw(ctx, frontend, &s, choice->number))
			return false;
	}

	if (!udp_resume(ctx, &s, choice)) {
		const bool claimed = !stand_in_comes_first(ctx, &s.real_address) && udp_claim(ctx, &s);

		if (!claimed && !udp_claim_stand_in(ctx, &s))
			udp_claim_for_nobody(ctx, &s);
		if (choice)
			choice->port = s.sent.port;
	}
	udp_send_end(&s, peer);
	return true;
}

/* Handles a datagram to an address that is no Service's. It replaces peer with a stand-in if the
 * socket reaches that through a Service too. Returns 0. */
__noinline int udp_send_direct(struct bpf_sock_addr *ctx, struct peer *peer)
{
	struct udp_choice *choice;
	struct udp_send s = {};

	/* A dual-stack socket that is connected to an IPv4 backend runs sendmsg4 with its address. */
	if (!peer || (ctx->sk->state == BPF_TCP_ESTABLISHED && ctx->sk->dst_port == peer->port))
		return 0;
	udp_send_begin(ctx, &s, peer);
	socket_backend_forget(ctx, &s.sent.address);
	if (udp_direct_find(ctx, &s.sent, false))
		return 0;

	/* Most such sockets use no Service. */
	if (!bpf_sk_storage_get(&udp_sockets, ctx->sk, NULL, 0)) {
		udp_direct_add(ctx, &s.sent);
		if (!bpf_map_lookup_elem(&translations, &s.sent))
			return 0;
		udp_direct_find(ctx, &s.sent, true);
	}

	choice = udp_choice_of(ctx, &s.dialed);
	if (choice && choice->number == UDP_NO_SERVICE && udp_resume(ctx, &s, choice)) {
		udp_send_end(&s, peer);
		return 0;
	}

	if (!udp_is_taken(ctx, &s)) {
		udp_direct_add(ctx, &s.sent);
		if (!udp_is_taken(ctx, &s)) {
			udp_forget(ctx, &s.sent);
			return 0;
		}
		udp_direct_find(ctx, &s.sent, true);
	}

	choice = udp_propose(&s, choice ? choice->number : 0);
	if (!udp_claim_stand_in(ctx, &s))
		udp_claim_for_nobody(ctx, &s);
	else if (choice)
		choice->port = s.sent.port;
	udp_send_end(&s, peer);
	return 0;
}
