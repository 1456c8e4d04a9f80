package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"time"
)

const (
	serviceAccount = "/run/secrets/kubernetes.io/serviceaccount/"
	cniConfigFile  = "/etc/cni/net.d/10-kindnet.conflist"
	cniConfig      = `{
  "cniVersion": "0.3.1",
  "name": "kindnet",
  "plugins": [
    {"type": "ptp", "ipMasq": false, "mtu": 1500, "ipam": {
      "type": "host-local", "dataDir": "/run/cni-ipam-state",
      "routes": [{"dst": "0.0.0.0/0"}], "ranges": [[{"subnet": %q}]]
    }},
    {"type": "portmap", "capabilities": {"portMappings": true}},
    {"type": "bandwidth", "capabilities": {"bandwidth": true}}
  ]
}
`
)

// node has the fields of a Kubernetes Node that the network needs.
type node struct {
	Metadata struct{ Name string }
	Spec     struct{ PodCIDR string }
	Status   struct{ Addresses []struct{ Address string } }
}

// network is the state of the pod network on one node.
type network struct {
	nodeName   string
	configured bool
}

// podNetwork does what kindnet's daemon does, apart from NetworkPolicy.
func podNetwork() error {
	name, err := os.Hostname()
	if err != nil {
		return err
	}
	rule := "POSTROUTING ! -d " + os.Getenv("POD_SUBNET") + " -m addrtype ! --dst-type LOCAL -j MASQUERADE"
	missing := command("iptables -w -t nat -C "+rule) != nil
	if missing {
		if err := command("iptables -w -t nat -A " + rule); err != nil {
			return err
		}
	}

	n := network{nodeName: name}
	for {
		err := n.followNodes()
		log.Print("watching nodes: ", err)
		time.Sleep(time.Second)
	}
}

func (n *network) followNodes() error {
	response, err := requestAPI("/api/v1/nodes?watch=true")
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}

	events := json.NewDecoder(response.Body)
	for {
		var event struct{ Object node }
		if err := events.Decode(&event); err != nil {
			return err
		}
		if err := n.apply(event.Object); err != nil {
			return err
		}
	}
}

func (n *network) apply(changed node) error {
	cidr := changed.Spec.PodCIDR
	if cidr == "" || len(changed.Status.Addresses) == 0 {
		return nil
	}
	if changed.Metadata.Name != n.nodeName {
		return command("ip route replace " + cidr + " via " + changed.Status.Addresses[0].Address)
	}

	// Like kindnet, overwrite the configuration once after each start.
	if n.configured {
		return nil
	}
	if err := os.WriteFile(cniConfigFile+".temp", fmt.Appendf(nil, cniConfig, cidr), 0o644); err != nil {
		return err
	}
	err := os.Rename(cniConfigFile+".temp", cniConfigFile)
	n.configured = err == nil
	return err
}

func requestAPI(path string) (*http.Response, error) {
	ca, err := os.ReadFile(serviceAccount + "ca.crt")
	if err != nil {
		return nil, err
	}
	token, err := os.ReadFile(serviceAccount + "token")
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequest(http.MethodGet, "https://"+os.Getenv("CONTROL_PLANE_ENDPOINT")+path, nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+string(token))

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	transport := http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}
	return transport.RoundTrip(request)
}

func command(line string) error {
	words := strings.Fields(line)
	out, err := exec.Command(words[0], words[1:]...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", line, err, out)
	}
	return nil
}
