package install

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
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
	// AgentPort is where agents serve the UI; 0 means DefaultUIAgentPort.
	AgentPort uint16 `json:"agentPort,omitempty"`
}

// DefaultUIAgentPort is the port on which agents serve the shared UI.
const DefaultUIAgentPort = 7969

// agentPort returns the port in effect, or 0.
func (u UI) agentPort() int {
	if !u.Enabled {
		return 0
	}
	return int(cmp.Or(u.AgentPort, DefaultUIAgentPort))
}

const (
	basePathPattern = `(/[A-Za-z0-9][A-Za-z0-9._-]*)*/?`
	headerPattern   = `[A-Za-z0-9-]*`
	// prefixPattern has no spaces, at which the chart splits arguments.
	prefixPattern = `[!-#%-~]*`
	// proxyPattern matches an IP, a CIDR without the length 0, or a DNS name.
	proxyPattern = `[0-9A-Fa-f:.]+(/[1-9][0-9]{0,2})?|[a-z0-9][-a-z0-9.]*`
)

// A uiSetting is a string option that becomes a flag of the UI's command. The flag
// of install has the prefix "ui-".
type uiSetting struct {
	value, flag, pattern, want string
	text                       string
}

func (u UI) settings() []uiSetting {
	const prefix = "printable ASCII without spaces and $, such as oidc:"
	return []uiSetting{
		{"basePath", "base-path", basePathPattern, "a path such as /causeway", u.BasePath},
		{"userHeader", "user-header", headerPattern, "a header's name", u.UserHeader},
		{"groupsHeader", "groups-header", headerPattern, "a header's name", u.GroupsHeader},
		{"userPrefix", "user-prefix", prefixPattern, prefix, u.UserPrefix},
		{"groupPrefix", "group-prefix", prefixPattern, prefix, u.GroupPrefix},
	}
}

func (u UI) check() error {
	if !u.Enabled && jsonText(u) != "{}" {
		return errors.New("the flags that start with --ui- require --ui")
	}
	matches := func(pattern, text string) bool { return regexp.MustCompile("^(" + pattern + ")$").MatchString(text) }
	for _, s := range u.settings() {
		if !matches(s.pattern, s.text) {
			return fmt.Errorf("--ui-%s %q: want %s", s.flag, s.text, s.want)
		}
	}
	for _, proxy := range u.TrustedProxies {
		_, notIP := netip.ParseAddr(proxy)
		_, notCIDR := netip.ParsePrefix(proxy)
		isName := matches(`([-a-z0-9]+\.)*[a-z][-a-z0-9]*\.?`, proxy)
		if !matches(proxyPattern, proxy) || notIP != nil && notCIDR != nil && !isName {
			return fmt.Errorf("--ui-trusted-proxies %q: want an IP, a CIDR or a DNS name that only the proxy has", proxy)
		}
	}
	for _, namespace := range u.AllowNamespaces {
		if !matches(labelPattern, namespace) {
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

// args returns the flags of the UI's command that depend on the settings.
func (u UI) args() (args []string) {
	for _, s := range u.settings() {
		if s.text != "" {
			args = append(args, "--"+s.flag+"="+s.text)
		}
	}
	for _, proxy := range u.TrustedProxies {
		args = append(args, "--trusted-proxies="+proxy)
	}
	return args
}

// configText is the agents' "ui" section, which starts a line.
func (u UI) configText() string {
	if !u.Enabled {
		return ""
	}
	return fmt.Sprintf("\nui: {listen: \"0.0.0.0:%d\"}", u.agentPort())
}

const uiValues = `
# A web UI that teams share; see docs/use/shared-ui.md. Each user sees the namespaces in which RBAC
# lets them list pods. Its pod uses the controller's resources, tolerations and node selector.
ui:
  enabled: false
  # The path under which browsers see the UI, such as /causeway.
  basePath: ""
  # Sources that its NetworkPolicy admits. Without any, only kubectl port-forward reaches the UI.
  allowNamespaces: []
  allowCIDRs: []
  allowGateways: false
  # IPs, CIDRs or DNS names of the SSO proxy. Whoever has such an address can act as any user.
  # Without any, users need a Kubernetes token.
  trustedProxies: []
  # Headers that the proxy always sets or removes. Default: X-Forwarded-User, and no groups.
  userHeader: ""
  groupsHeader: ""
  # Prepended to the proxy's names, like the API server's OIDC prefixes.
  userPrefix: ""
  groupPrefix: ""
  # Groups that may run "clustermesh observe" without pods/exec, such as system:authenticated.
  observers: []
  # The port on which agents serve the UI. Default: 7969.
  agentPort: 0
`

func addUISchemas(schemas map[string]jsonSchema) {
	for _, s := range (UI{}).settings() {
		schemas["ui."+s.value] = matching(s.pattern)
	}
	schemas["ui.allowNamespaces"] = arrayOf(matching(labelPattern))
	schemas["ui.trustedProxies"] = arrayOf(matching(proxyPattern))
	schemas["ui.observers"] = arrayOf(matching(".+"))
	schemas["ui.agentPort"] = schemaOf("", reflect.TypeFor[uint16]())
}
