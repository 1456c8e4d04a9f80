package cni

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"strings"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"causeway/observe/api"
)

// The CNI_ARGS that override a network's settings for one container.
const (
	argPrefix    = "CAUSEWAY_"
	argName      = argPrefix + "NAME"
	argNamespace = argPrefix + "NAMESPACE"
	argLabels    = argPrefix + "LABELS"
)

// portMappings is the capability for published ports. A network of containers declares
// it to reject them, because runtimes otherwise ignore them silently.
const portMappings = "portMappings"

// conventionalArgs is the configuration's "args", as in CNI's CONVENTIONS.md.
type conventionalArgs struct {
	CNI struct {
		Labels []label  `json:"labels,omitempty"`
		IPs    []string `json:"ips,omitempty"`
	} `json:"cni"`
}

type label struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// connect attaches a pod or another container. The arguments alone do not tell
// which, because Podman passes a container's name as a pod's.
func (c *call) connect(ctx context.Context) (*types100.Result, error) {
	if c.conf.Namespace == "" && !strings.Contains(";"+c.Args, ";"+argPrefix) {
		pod, notPod := podOf(c.Args)
		state := new(api.CNI)
		// Only a kubelet passes a UID, and its pods must not start without their labels.
		if notPod != nil || pod.K8S_POD_UID == "" {
			if err := c.retry(ctx, func() (err error) { state, err = c.client.CNI(ctx); return err }); err != nil {
				return nil, err
			}
		}
		switch {
		case state.Containers:
		case notPod != nil:
			return nil, notPod
		default:
			return c.attach(ctx, pod, nil)
		}
	}
	req, err := c.container()
	if err != nil {
		return nil, err
	}
	return c.request(ctx, req)
}

// container returns the request for a container that is not a Kubernetes pod.
func (c *call) container() (req api.EndpointRequest, _ error) {
	args, err := containerArgs(c.Args)
	if err != nil {
		return req, types.NewError(types.ErrInvalidEnvironmentVariables, "CNI_ARGS: "+err.Error(), "")
	}
	var conf struct {
		Args          conventionalArgs
		RuntimeConfig struct{ PortMappings []json.RawMessage }
	}
	if err := json.Unmarshal(c.StdinData, &conf); err != nil {
		return req, badConfig("args: %v", err)
	}
	if len(conf.Args.CNI.IPs) > 0 || args["IP"] != "" || args["MAC"] != "" {
		return req, badConfig("%s does not support a static IP or MAC: use a Service for a stable address", Name)
	}
	if len(conf.RuntimeConfig.PortMappings) > 0 {
		return req, badConfig("%s does not publish ports on the host: remove -p, and select the container with a Service", Name)
	}
	own, err := ParseLabels(args[argLabels])
	if err != nil {
		return req, types.NewError(types.ErrInvalidEnvironmentVariables, "CNI_ARGS: "+argLabels+": "+err.Error(), "")
	}
	name := args["K8S_POD_NAME"]
	namespace := args["K8S_POD_NAMESPACE"]
	if namespace == name { // Podman has no namespaces.
		namespace = ""
	}
	req = api.EndpointRequest{
		Namespace: cmp.Or(args[argNamespace], c.conf.Namespace, namespace),
		Name:      cmp.Or(args[argName], dnsLabel(name), dnsLabel(args["NERDCTL_CNI_DHCP_HOSTNAME"]), dnsLabel(c.ContainerID)),
		Network:   c.conf.Name, Sandbox: c.ContainerID, NetNS: c.Netns, Interface: c.IfName, Labels: map[string]string{},
	}
	for _, l := range conf.Args.CNI.Labels {
		req.Labels[l.Key] = l.Value
	}
	maps.Copy(req.Labels, own)
	return req, nil
}

// containerArgs parses CNI_ARGS, whose values may contain "=". Unknown keys are for
// other plugins, unless they have this one's prefix.
func containerArgs(text string) (map[string]string, error) {
	args := map[string]string{}
	for pair := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ';' }) {
		key, value, ok := strings.Cut(pair, "=")
		if !ok {
			return nil, fmt.Errorf("%q is not KEY=VALUE", pair)
		}
		if strings.HasPrefix(key, argPrefix) && key != argName && key != argNamespace && key != argLabels {
			return nil, fmt.Errorf("unknown key %q: want %s, %s or %s", key, argName, argNamespace, argLabels)
		}
		args[key] = value
	}
	return args, nil
}

// ParseLabels parses KEY=VALUE,KEY=VALUE. It also accepts KEY:VALUE, because cnitool
// and most plugins reject a second "=" in an argument.
func ParseLabels(text string) (map[string]string, error) {
	labels := map[string]string{}
	for pair := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' }) {
		i := strings.IndexAny(pair, "=:")
		if i < 0 {
			return nil, fmt.Errorf("label %q is not KEY=VALUE", pair)
		}
		labels[pair[:i]] = pair[i+1:]
	}
	return labels, nil
}

// dnsLabel converts a container's name or ID to a DNS label, or "".
func dnsLabel(name string) string {
	name = strings.Map(func(r rune) rune {
		if (r >= 'a' && r <= 'z') || (r >= '0' && r <= '9') {
			return r
		}
		return '-'
	}, strings.ToLower(name))
	return strings.Trim(name[:min(len(name), 63)], "-")
}

// dnsOf returns the configuration's DNS settings, or else the agent's.
func dnsOf(ep *api.Endpoint, configured types.DNS) types.DNS {
	if len(configured.Nameservers) == 0 && ep.DNS != nil {
		configured.Nameservers = []string{ep.DNS.Server.String()}
		if len(configured.Search) == 0 {
			configured.Search = ep.DNS.Search
		}
	}
	return configured
}
