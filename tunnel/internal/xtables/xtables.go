// Package xtables reads the filter table of iptables-legacy, which has no netlink API. The
// Go libraries for it run iptables, which the agent's image does not have.
package xtables

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Filter summarizes the filter table of one IP family.
type Filter struct {
	// ForwardDrops counts the packets that a DROP policy of the FORWARD chain has dropped.
	ForwardDrops uint64
	// Accepts has the ACCEPT rules of all chains but INPUT and OUTPUT.
	Accepts []Rule
}

// Rule holds a rule's conditions on the sender. Each is zero if the rule has none.
type Rule struct {
	In     string
	Source netip.Prefix
}

// family has the layout of struct ipt_entry or ip6t_entry, as offsets in bytes.
type family struct {
	domain, level                              int
	names                                      string
	addressLen, targetOffset, counters, length int
}

var (
	ipv4 = family{unix.AF_INET, unix.SOL_IP, "ip_tables_names", 4, 88, 96, 112}
	ipv6 = family{unix.AF_INET6, unix.SOL_IPV6, "ip6_tables_names", 16, 140, 152, 168}
)

// From linux/netfilter_ipv4/ip_tables.h and linux/netfilter/x_tables.h.
const (
	getInfo, getEntries = 64, 65

	// struct ipt_getinfo
	infoHooks, infoPolicies, infoSize, infoLen = 36, 56, 80, 84
	// struct ipt_get_entries
	entriesSize, entriesLen = 32, 40
	// struct xt_standard_target
	targetName, targetVerdict, targetLen = 2, 32, 36

	verdictDrop, verdictAccept = -1, -2
)

// Read returns the table of the calling thread's network namespace, or zero if it has none.
func Read(is4 bool) (Filter, error) {
	f := ipv6
	if is4 {
		f = ipv4
	}

	// Asking for a table that does not exist would create it.
	names, _ := os.ReadFile("/proc/thread-self/net/" + f.names)
	if !slices.Contains(strings.Fields(string(names)), "filter") {
		return Filter{}, nil
	}

	info := make([]byte, infoLen)
	if err := f.query(getInfo, info); err != nil {
		return Filter{}, err
	}
	size := binary.NativeEndian.Uint32(info[infoSize:])
	entries := make([]byte, entriesLen+size)
	binary.NativeEndian.PutUint32(entries[entriesSize:], size)
	if err := f.query(getEntries, entries); err != nil {
		return Filter{}, err
	}
	return f.parse(info, entries[entriesLen:])
}

// query fills a request for the filter table.
func (f family) query(option int, request []byte) error {
	fd, err := unix.Socket(f.domain, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open a socket for iptables-legacy: %w", err)
	}
	defer unix.Close(fd)

	copy(request, "filter")
	length := uint32(len(request))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), uintptr(f.level), uintptr(option),
		uintptr(unsafe.Pointer(&request[0])), uintptr(unsafe.Pointer(&length)), 0)
	if errno != 0 {
		return fmt.Errorf("read the filter table of iptables-legacy: %w", errno)
	}
	return nil
}

func (f family) parse(info, entries []byte) (Filter, error) {
	offset := func(field, hook int) int { return int(binary.NativeEndian.Uint32(info[field+4*hook:])) }
	inChain := func(at, hook int) bool { return offset(infoHooks, hook) <= at && at <= offset(infoPolicies, hook) }

	var filter Filter
	for at := 0; at+f.length <= len(entries); {
		entry := entries[at:]
		target := int(binary.NativeEndian.Uint16(entry[f.targetOffset:]))
		next := int(binary.NativeEndian.Uint16(entry[f.targetOffset+2:]))
		if target < f.length || next <= target || next > len(entry) {
			return Filter{}, errors.New("the filter table of iptables-legacy has an unknown layout")
		}

		verdict := verdictOf(entry[target:next])
		switch {
		case inChain(at, unix.NF_INET_LOCAL_IN) || inChain(at, unix.NF_INET_LOCAL_OUT):
		case verdict == verdictDrop && at == offset(infoPolicies, unix.NF_INET_FORWARD):
			filter.ForwardDrops = binary.NativeEndian.Uint64(entry[f.counters:])
		case verdict == verdictAccept:
			filter.Accepts = append(filter.Accepts, f.ruleOf(entry))
		}
		at += next
	}
	return filter, nil
}

// verdictOf returns the verdict of a standard target, which has no name, or else 0.
func verdictOf(target []byte) int32 {
	if len(target) < targetLen || target[targetName] != 0 {
		return 0
	}
	return int32(binary.NativeEndian.Uint32(target[targetVerdict:]))
}

// ruleOf reads the start of an entry: source, destination, their masks, and the input interface.
func (f family) ruleOf(entry []byte) Rule {
	rule := Rule{In: unix.ByteSliceToString(entry[4*f.addressLen:][:unix.IFNAMSIZ])}

	source, _ := netip.AddrFromSlice(entry[:f.addressLen])
	if bits, _ := net.IPMask(entry[2*f.addressLen:][:f.addressLen]).Size(); bits > 0 {
		rule.Source = netip.PrefixFrom(source, bits)
	}
	return rule
}
