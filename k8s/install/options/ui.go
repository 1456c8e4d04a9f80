package options

import (
	"cmp"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
	"causeway/internal/ports"
	"causeway/k8s/install/internal/jsontree"
)

// UI configures the shared web UI. Its strings become flags of its command, without "ui-".
type UI struct {
	// --ui: run the shared web UI in the cluster; --ui=false removes it
	// +doc: Run the shared web UI in the cluster; ui.enabled=false removes it
	// +default: false
	// +resets: ui
	Enabled bool `json:"enabled,omitempty"`

	// --ui-base-path: `PATH` under which browsers see the UI, such as /causeway
	// +schema: Matching(`(/[A-Za-z0-9][A-Za-z0-9._-]*)*/?`)
	// +want: a path such as /causeway
	BasePath string `json:"basePath,omitempty"`

	// --ui-allow-namespaces: `NAMESPACES` whose pods may connect to the UI
	// +schema: ArrayOf(Matching(LabelPattern))
	AllowNamespaces []string `json:"allowNamespaces,omitempty"`

	// --ui-allow-cidrs: `CIDRS` that may connect to the UI
	AllowCIDRs []netip.Prefix `json:"allowCIDRs,omitempty"`

	// --ui-allow-gateways: let Causeway's gateways connect to the UI
	// +default: false
	AllowGateways bool `json:"allowGateways,omitempty"`

	// --ui-trusted-proxies: `ADDRESSES` whose identity headers the UI accepts: IPs, CIDRs or DNS names
	// +doc: IPs, CIDRs or DNS names of the SSO proxy. Whoever has such an address can act as any user. Without
	//   any, users need a Kubernetes token
	// +schema: ArrayOf(Matching(ProxyPattern))
	TrustedProxies []string `json:"trustedProxies,omitempty"`

	// --ui-user-header: `HEADER` with a trusted proxy's user (default X-Forwarded-User)
	// +doc: Header with the user, which the proxy must always set or remove. Default: X-Forwarded-User
	// +schema: header
	// +want: ${wantHeader}
	UserHeader string `json:"userHeader,omitempty"`

	// --ui-groups-header: `HEADER` with that user's groups (default: none)
	// +doc: Header with the groups, which the proxy must always set or remove. Default: no groups
	// +schema: header
	// +want: ${wantHeader}
	GroupsHeader string `json:"groupsHeader,omitempty"`

	// --ui-user-prefix: `PREFIX` of that user's name in RBAC
	// +schema: namePrefix
	// +want: ${wantPrefix}
	UserPrefix string `json:"userPrefix,omitempty"`

	// --ui-group-prefix: `PREFIX` of those groups' names in RBAC
	// +schema: namePrefix
	// +want: ${wantPrefix}
	GroupPrefix string `json:"groupPrefix,omitempty"`

	// --ui-observers: `GROUPS` that may run observe through the UI, without pods/exec
	// +schema: ArrayOf(Matching(".+"))
	Observers []string `json:"observers,omitempty"`

	// --ui-agent-port: `PORT` on which agents serve the UI
	// +default: ports.UIAgent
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
		if value, ok := strings.CutPrefix(o.Value, "ui."); ok && ValueType(o).Kind() == reflect.String {
			pattern := o.Schema["pattern"].(string)
			text := installopt.FieldAt(u, value).String()
			all = append(all, uiSetting{value, o.Flag, pattern, o.Want, text})
		}
	}
	return all
}

func (u UI) check() error {
	if !u.Enabled && jsontree.Text(u) != "{}" {
		return fmt.Errorf("the %s require %s",
			helmvalues.Either("flags that start with --ui-", "ui.* values"), helmvalues.Setting("ui", true))
	}
	for _, s := range u.settings() {
		if !Matches(s.pattern, s.text) {
			return fmt.Errorf("%s %q: want %s", helmvalues.Name(s.flag), s.text, s.want)
		}
	}
	for _, proxy := range u.TrustedProxies {
		_, notIP := netip.ParseAddr(proxy)
		_, notCIDR := netip.ParsePrefix(proxy)
		isName := Matches(`([-a-z0-9]+\.)*[a-z][-a-z0-9]*\.?`, proxy)
		if !Matches(installopt.ProxyPattern, proxy) || (notIP != nil && notCIDR != nil && !isName) {
			return fmt.Errorf("%s %q: want an IP, a CIDR or a DNS name that only the proxy has",
				helmvalues.Name("ui-trusted-proxies"), proxy)
		}
	}
	for _, namespace := range u.AllowNamespaces {
		if !Matches(installopt.LabelPattern, namespace) {
			return fmt.Errorf("%s %q: want a namespace's name", helmvalues.Name("ui-allow-namespaces"), namespace)
		}
	}
	for _, cidr := range u.AllowCIDRs {
		if cidr != cidr.Masked() {
			return fmt.Errorf("%s has host bits: want %s", helmvalues.Setting("ui-allow-cidrs", cidr), cidr.Masked())
		}
	}
	if slices.Contains(u.Observers, "") {
		return fmt.Errorf("%s: a group's name is empty", helmvalues.Name("ui-observers"))
	}
	return nil
}
