package options

import (
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// Version 0.6.0 gives peers' pods their node's IP only if an option says so. A rollback restores
// what the cluster had. One that never ran 0.6.0 gets the option, so that servers keep seeing the
// same IPs.

// peerIPsKey in the ConfigMap naming.Options says which IPs 0.6.0 showed. That version never writes it.
const (
	peerIPsKey    = "peer-ips-0.6.0"
	peerIPsOfNode = "node"
	peerIPsOfPod  = "pod"
)

// previousInstall is what the ConfigMap naming.Options tells about 0.6.0. It is zero for a new installation.
type previousInstall struct {
	// IsCurrent means that 0.6.0 has written the ConfigMap last.
	IsCurrent bool
	// ShowedPodIPs means that its option masqueradePeers was off.
	ShowedPodIPs bool
}

func readPreviousInstall(stored *corev1.ConfigMap) previousInstall {
	if ips, found := stored.Data[peerIPsKey]; found {
		return previousInstall{ShowedPodIPs: ips == peerIPsOfPod}
	}

	var options struct{ MasqueradePeers bool }
	_ = yaml.Unmarshal([]byte(stored.Data[StoredKey]), &options) // The caller reports invalid options.
	return previousInstall{IsCurrent: true, ShowedPodIPs: !options.MasqueradePeers}
}

// storePrevious adds to the data of the ConfigMap naming.Options. A rollback leaves it as 0.6.0 writes it.
func (o *Options) storePrevious(data map[string]string) {
	switch {
	case !o.RollsBack && o.Previous.ShowedPodIPs:
		data[peerIPsKey] = peerIPsOfPod
	case !o.RollsBack:
		data[peerIPsKey] = peerIPsOfNode
	case !o.Previous.ShowedPodIPs:
		data[StoredKey] += "masqueradePeers: true\n"
	}
}

// MasqueradesPeers reports whether the objects are for a rollback that needs the option.
func (o *Options) MasqueradesPeers() bool { return o.RollsBack && !o.Previous.ShowedPodIPs }
