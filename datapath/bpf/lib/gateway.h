/* Gateways: the gateway proxy's listening sockets. */
#pragma once

#include "l7.h"

/* As l7_listeners, for the gateway proxy. */
struct {
	__uint(type, BPF_MAP_TYPE_SOCKMAP);
	__uint(max_entries, L7_FAMILIES);
	__uint(key_size, sizeof(__u32));
	__uint(value_size, sizeof(__u64));
	__uint(pinning, LIBBPF_PIN_BY_NAME);
} gateway_listeners SEC(".maps");
