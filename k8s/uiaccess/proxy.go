package uiaccess

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/observe/api"
)

// Proxy describes the reverse proxy that authenticates users.
type Proxy struct {
	// Addresses are its IPs, CIDRs or DNS names. Without any, no proxy is trusted.
	Addresses []string
	// UserHeader defaults to X-Forwarded-User. GroupsHeader has no default, because a
	// proxy that does not know the header would pass on the client's.
	UserHeader, GroupsHeader string
	// UserPrefix and GroupPrefix are prepended to the names in those headers.
	UserPrefix, GroupPrefix string
}

const (
	// resolveEvery is how long the IP of a proxy's deleted pod stays trusted.
	resolveEvery   = 2 * time.Second
	resolveTimeout = 2 * time.Second
	// reservedPrefix starts the names of Kubernetes' own users and groups.
	reservedPrefix = "system:"
)

type proxy struct {
	Proxy
	log    *slog.Logger
	cidrs  []netip.Prefix
	names  []string
	lookUp func(ctx context.Context, network, host string) ([]netip.Addr, error)

	mu         sync.Mutex
	resolved   []netip.Addr
	resolvedAt time.Time
}

func newProxy(cfg Proxy, log *slog.Logger) (*proxy, error) {
	p := &proxy{Proxy: cfg, log: log, lookUp: net.DefaultResolver.LookupNetIP}
	p.UserHeader = cmp.Or(p.UserHeader, "X-Forwarded-User")
	for _, text := range cfg.Addresses {
		if ip, err := netip.ParseAddr(text); err == nil {
			p.cidrs = append(p.cidrs, netip.PrefixFrom(ip.Unmap(), ip.Unmap().BitLen()))
		} else if cidr, err := netip.ParsePrefix(text); err == nil && cidr.Bits() > 0 {
			p.cidrs = append(p.cidrs, cidr)
		} else if len(validation.IsDNS1123Subdomain(strings.TrimSuffix(text, "."))) == 0 {
			p.names = append(p.names, text)
		} else {
			return nil, fmt.Errorf("trusted proxy %q: want an IP, a CIDR or a DNS name that only the proxy has", text)
		}
	}
	return p, nil
}

// user returns the user that a request's headers name, if they name one.
func (p *proxy) user(r *http.Request) (u user, named bool, err error) {
	names := r.Header.Values(p.UserHeader)
	groups := r.Header.Values(p.GroupsHeader)
	switch {
	case len(names)+len(groups) == 0:
		return u, false, nil
	case !p.trusts(addressOf(r)):
		return u, false, api.Forbidden("rejected the identity headers: %s is not among the UI's trusted proxies",
			addressOf(r))
	case len(names) != 1 || names[0] == "":
		return u, false, api.Forbidden("the proxy must send one user in the header %s", p.UserHeader)
	}
	u.Username = p.UserPrefix + names[0]
	if strings.HasPrefix(u.Username, reservedPrefix) {
		return u, false, api.Forbidden("a proxy's user cannot start with %q", reservedPrefix)
	}
	for group := range strings.SplitSeq(strings.Join(groups, ","), ",") {
		group = strings.TrimSpace(group)
		if group != "" && !strings.HasPrefix(p.GroupPrefix+group, reservedPrefix) {
			u.Groups = append(u.Groups, p.GroupPrefix+group)
		}
	}
	u.Groups = append(u.Groups, "system:authenticated")
	return u, true, nil
}

// trusts does not trust a name while it cannot be resolved.
func (p *proxy) trusts(source netip.Addr) bool {
	if slices.ContainsFunc(p.cidrs, func(cidr netip.Prefix) bool { return cidr.Contains(source) }) {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.resolvedAt) >= resolveEvery {
		ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
		defer cancel()
		p.resolved = nil
		for _, name := range p.names {
			ips, err := p.lookUp(ctx, "ip", name)
			if err != nil {
				p.log.Warn("cannot resolve a trusted proxy", "name", name, "error", err)
			}
			p.resolved = append(p.resolved, ips...)
		}
		p.resolvedAt = time.Now()
	}
	return slices.ContainsFunc(p.resolved, func(ip netip.Addr) bool { return ip.Unmap() == source })
}
