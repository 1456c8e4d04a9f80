package testbed

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/vishvananda/netlink"

	"causeway/internal/shell"
	"causeway/testbed/internal/host"
)

// podInterface is the name that container runtimes give a pod's interface.
const podInterface = "eth0"

// installPlugin installs [RunPlugin] on a node as the CNI plugin name.
func (pn *podNetworking) installPlugin(c *ClusterState, n *NodeState, name string) error {
	return pn.installCommand(c, n, name, pn.binary(), "testbed", "cni", "--dir", pn.dir, c.Name+"/"+n.Name)
}

// installCommand installs a CNI plugin on a node that runs argv.
func (pn *podNetworking) installCommand(c *ClusterState, n *NodeState, name string, argv ...string) error {
	script := "#!/bin/sh\nexec"
	for _, arg := range argv {
		script += " " + shell.Quote(arg)
	}
	return writeFile(pn.kube().cni(c.Name, n.Name, "bin", name), []byte(script+"\n"), 0o700)
}

// RunPlugin handles one CNI call to the primary plugin of a node whose pod
// addresses the test-bed assigns. The test-bed in dir need not be up yet.
func RunPlugin(ctx context.Context, dir, node string, getenv func(string) string, in io.Reader, out io.Writer) error {
	result, err := runPlugin(ctx, dir, node, getenv, in)
	if err != nil {
		const internalError = 999
		return errors.Join(err, json.NewEncoder(out).Encode(map[string]any{"code": internalError, "msg": err.Error()}))
	}
	_, err = out.Write(result)
	return err
}

func runPlugin(ctx context.Context, dir, node string, getenv func(string) string, in io.Reader) ([]byte, error) {
	name, err := ParseNode(node)
	if err != nil {
		return nil, err
	}
	l, err := newLayout(dir)
	if err != nil {
		return nil, err
	}
	pn := newBed(l).networks
	s, err := pn.readState()
	if err != nil {
		return nil, err
	}
	args := map[string]string{}
	for arg := range strings.SplitSeq(getenv("CNI_ARGS"), ";") {
		key, value, _ := strings.Cut(arg, "=")
		args[key] = value
	}
	lease := Lease{Cluster: name.Cluster, Node: name.Node, Pod: args["K8S_POD_NAMESPACE"] + "/" + args["K8S_POD_NAME"], Sandbox: getenv("CNI_CONTAINERID")}
	a, err := s.attachment(lease, getenv("CNI_NETNS"))
	if err != nil {
		return nil, err
	}
	if a == nil {
		return nil, fmt.Errorf("the test-bed does not assign the pod addresses of cluster %s", name.Cluster)
	}
	if a.config, err = io.ReadAll(in); err != nil {
		return nil, err
	}
	switch command := getenv("CNI_COMMAND"); {
	case command == "VERSION":
		return []byte(`{"cniVersion": "0.4.0", "supportedVersions": ["0.3.0", "0.3.1", "0.4.0"]}`), nil
	case lease.Sandbox == "":
		return nil, errors.New("CNI_CONTAINERID is not set")
	case command == "ADD":
		return pn.attach(ctx, a)
	case command == "DEL":
		return nil, pn.detach(ctx, a)
	default:
		return nil, fmt.Errorf("unsupported CNI command %q", command)
	}
}

// routedVeth is how Azure CNI and Calico connect a pod: with a veth, a host
// route, and a link-local gateway for which the node does proxy ARP.
type routedVeth struct {
	prefix string // of the host interface's name
	mac    string // the same for all host interfaces
	mtu    int
	// staticGateway adds a neighbor entry for the gateway in the pod.
	staticGateway bool
}

const linkLocalGateway = "169.254.1.1"

func (v routedVeth) name(a attachment) string {
	return fmt.Sprintf("%s%x", v.prefix, sha256.Sum256([]byte(a.Sandbox)))[:len(v.prefix)+11]
}

func (v routedVeth) add(ctx context.Context, pn *podNetworking, a attachment) error {
	node := pn.nodeNS(a.Cluster, a.Node)
	pod := filepath.Base(a.netns)
	name := v.name(a)
	err := runIP(ctx, node, fmt.Sprintf("link add %s address %s mtu %d up type veth peer name %s mtu %[3]d netns %[5]s\nroute replace %s dev %[1]s",
		name, v.mac, v.mtu, podInterface, pod, a.Address))
	if err != nil {
		return err
	}
	if err := setSysctls(node, "ipv4/conf/"+name+"/proxy_arp=1", "ipv4/neigh/"+name+"/proxy_delay=0"); err != nil {
		return err
	}
	commands := fmt.Sprintf("address add %s dev %s\nlink set %[2]s up\nroute add %s dev %[2]s\nroute add default via %[3]s", a.Address, podInterface, linkLocalGateway)
	if v.staticGateway {
		commands += fmt.Sprintf("\nneighbor add %s lladdr %s dev %s", linkLocalGateway, v.mac, podInterface)
	}
	return runIP(ctx, pod, commands)
}

func (v routedVeth) del(pn *podNetworking, a attachment) error {
	return host.WithHandle(pn.nodeNS(a.Cluster, a.Node), func(h *netlink.Handle) error {
		link, err := h.LinkByName(v.name(a))
		if errors.As(err, &netlink.LinkNotFoundError{}) {
			return nil
		}
		if err != nil {
			return err
		}
		// The veth may vanish meanwhile, together with the pod's namespace.
		if err := h.LinkDel(link); err != nil {
			if _, statErr := os.Stat(a.netns); statErr == nil {
				return err
			}
		}
		return nil
	})
}

// cniResult returns a result that names one interface, and does not say which
// interface has the address. Azure CNI and Calico both return such results.
func cniResult(version, link string, a attachment) []byte {
	return fmt.Appendf(nil, `{"cniVersion": %q, "interfaces": [{"name": %q}], "ips": [{"version": "4", "address": "%s/32"}]}`, version, link, a.Address)
}

// standInDaemonSet returns a DaemonSet that looks like a plugin's node agent to
// the API server's clients. Its containers are idle.
func standInDaemonSet(namespace, name string, containers ...map[string]any) string {
	labels := map[string]string{"k8s-app": name}
	return manifestOf(map[string]any{
		"apiVersion": "apps/v1", "kind": "DaemonSet",
		"metadata": map[string]any{"namespace": namespace, "name": name, "labels": labels},
		"spec": map[string]any{
			"selector": map[string]any{"matchLabels": labels},
			"template": map[string]any{
				"metadata": map[string]any{"labels": labels},
				"spec": map[string]any{
					"hostNetwork": true, "terminationGracePeriodSeconds": 1, "containers": containers,
					"tolerations": []any{map[string]string{"operator": "Exists"}},
				},
			},
		},
	})
}

// standInContainer returns an idle container with variables of the form NAME=VALUE.
func standInContainer(name string, variables ...string) map[string]any {
	var env []any
	for _, v := range variables {
		name, value, _ := strings.Cut(v, "=")
		env = append(env, map[string]string{"name": name, "value": value})
	}
	return map[string]any{"name": name, "image": "pause", "env": env}
}

// standInCRD returns a CRD that accepts any fields.
func standInCRD(group, version, kind, plural, scope string) string {
	return manifestOf(map[string]any{
		"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
		"metadata": map[string]any{"name": plural + "." + group},
		"spec": map[string]any{
			"group": group, "scope": scope, "names": map[string]string{"kind": kind, "plural": plural},
			"versions": []any{map[string]any{
				"name": version, "served": true, "storage": true,
				"schema": map[string]any{"openAPIV3Schema": map[string]any{"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
			}},
		},
	})
}

func manifestOf(object map[string]any) string {
	doc, _ := json.Marshal(object) // contains only maps, slices and scalars
	return "\n---\n" + string(doc) + "\n"
}
