// Package hostport validates and takes apart the lists of HOST:PORT that clusters
// advertise to each other.
package hostport

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// Max limits each list of endpoints in a token, a record or a message.
const Max = 8

// CheckList requires 1 to Max endpoints of the form host:port.
func CheckList(endpoints []string) error {
	if len(endpoints) == 0 || len(endpoints) > Max {
		return fmt.Errorf("%d endpoints: there must be 1 to %d", len(endpoints), Max)
	}
	for _, endpoint := range endpoints {
		if err := Check(endpoint); err != nil {
			return err
		}
	}
	return nil
}

func Check(endpoint string) error {
	host, port, err := net.SplitHostPort(endpoint)
	address, notAddress := netip.ParseAddr(host)
	if err != nil || address.Zone() != "" || (notAddress != nil && !hostName().MatchString(host)) {
		return fmt.Errorf("endpoint %.100q is not host:port", endpoint)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("endpoint %.100q: the port is not 1 to 65535", endpoint)
	}
	return nil
}

func CheckOptional(endpoints []string) error {
	if len(endpoints) == 0 {
		return nil
	}
	return CheckList(endpoints)
}

// CheckStore rejects etcd endpoints that are not HOST:PORT, with an
// optional https:// prefix.
func CheckStore(endpoints []string) error { return CheckList(OfStore(endpoints)) }

func OfStore(endpoints []string) []string {
	hosts := make([]string, len(endpoints))
	for i, endpoint := range endpoints {
		hosts[i] = strings.TrimPrefix(endpoint, "https://")
	}
	return hosts
}

func Host(endpoint string) string {
	host, _, _ := net.SplitHostPort(strings.TrimPrefix(endpoint, "https://")) // no certificate covers ""
	return host
}

// IPs returns the IPs of the endpoints that are not DNS names.
func IPs(endpoints []string) (all []netip.Addr) {
	for _, endpoint := range endpoints {
		if at, err := netip.ParseAddrPort(strings.TrimPrefix(endpoint, "https://")); err == nil {
			all = append(all, at.Addr())
		}
	}
	return all
}

// hostName matches the names that resolvers accept, a superset of RFC 1123.
var hostName = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,252}$`)
})

func Except(all, not []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(s string) bool { return slices.Contains(not, s) })
}

// Merged returns first followed by then, without duplicates, up to Max.
func Merged(first, then []string) []string {
	all := slices.Concat(first, Except(then, first))
	return all[:min(len(all), Max)]
}
