package install

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"causeway/internal/installopt"
	"causeway/internal/ports"
)

// UI configures the shared web UI. The zero value disables it and is not stored.
type UI struct {
	Enabled bool `json:"enabled,omitempty"`
	// BasePath is the path under which browsers see the UI, such as /causeway.
	BasePath string `json:"basePath,omitempty"`
	// AllowNamespaces, AllowCIDRs and AllowGateways are the sources that the UI's
	// NetworkPolicy admits.
	AllowNamespaces []string       `json:"allowNamespaces,omitempty"`
	AllowCIDRs      []netip.Prefix `json:"allowCIDRs,omitempty"`
	AllowGateways   bool           `json:"allowGateways,omitempty"`
	// TrustedProxies are the IPs, CIDRs or DNS names whose identity headers count.
	TrustedProxies []string `json:"trustedProxies,omitempty"`
	// UserHeader defaults to X-Forwarded-User. Without GroupsHeader, a proxy's users
	// have no groups.
	UserHeader   string `json:"userHeader,omitempty"`
	GroupsHeader string `json:"groupsHeader,omitempty"`
	// UserPrefix and GroupPrefix turn a proxy's names into those of RBAC.
	UserPrefix  string `json:"userPrefix,omitempty"`
	GroupPrefix string `json:"groupPrefix,omitempty"`
	// Observers are the groups that may run "clustermesh observe" through the UI.
	Observers []string `json:"observers,omitempty"`
	// AgentPort is where agents serve the UI; 0 means ports.UIAgent.
	AgentPort uint16 `json:"agentPort,omitempty"`
}

// agentPort returns the port in effect, or 0.
func (u UI) agentPort() int {
	if !u.Enabled {
		return 0
	}
	return int(cmp.Or(u.AgentPort, ports.UIAgent))
}

// A uiSetting is a string option that becomes a flag of the UI's command. The flag
// of install has the prefix "ui-".
type uiSetting struct {
	value, flag, pattern, want string
	text                       string
}

func (u UI) settings() (all []uiSetting) {
	for _, o := range installopt.All {
		if value, ok := strings.CutPrefix(o.Value, "ui."); ok && valueType(o).Kind() == reflect.String {
			pattern := o.Schema["pattern"].(string)
			text := installopt.FieldAt(u, value).String()
			all = append(all, uiSetting{value, strings.TrimPrefix(o.Flag, "ui-"), pattern, o.Want, text})
		}
	}
	return all
}

func (u UI) check() error {
	if !u.Enabled && jsonText(u) != "{}" {
		return errors.New("the flags that start with --ui- require --ui")
	}
	for _, s := range u.settings() {
		if !matches(s.pattern, s.text) {
			return fmt.Errorf("--ui-%s %q: want %s", s.flag, s.text, s.want)
		}
	}
	for _, proxy := range u.TrustedProxies {
		_, notIP := netip.ParseAddr(proxy)
		_, notCIDR := netip.ParsePrefix(proxy)
		isName := matches(`([-a-z0-9]+\.)*[a-z][-a-z0-9]*\.?`, proxy)
		if !matches(installopt.ProxyPattern, proxy) || (notIP != nil && notCIDR != nil && !isName) {
			return fmt.Errorf("--ui-trusted-proxies %q: want an IP, a CIDR or a DNS name that only the proxy has", proxy)
		}
	}
	for _, namespace := range u.AllowNamespaces {
		if !matches(installopt.LabelPattern, namespace) {
			return fmt.Errorf("--ui-allow-namespaces %q: want a namespace's name", namespace)
		}
	}
	for _, cidr := range u.AllowCIDRs {
		if cidr != cidr.Masked() {
			return fmt.Errorf("--ui-allow-cidrs %s has host bits: want %s", cidr, cidr.Masked())
		}
	}
	if slices.Contains(u.Observers, "") {
		return errors.New("--ui-observers: a group's name is empty")
	}
	return nil
}
