package agent

import (
	"cmp"
	"errors"
	"fmt"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"causeway/agent/internal/workloads"
	"causeway/identity/spiffe/svid"
)

// volumesDirSuffix names the directory that lists volumes, like svidDirSuffix.
const volumesDirSuffix = ".volumes"

// csiConfig enables the CSI plugin where the kubelet's directory is known: in the
// DaemonSet's pod, or by the configuration.
func (c *Config) csiConfig() workloads.CSIConfig {
	w := c.WorkloadIdentity
	if w.CSIDriver == svid.NoCSIDriver || (!c.Kubernetes.InCluster && w.KubeletDir == "") {
		return workloads.CSIConfig{}
	}
	return workloads.CSIConfig{
		Driver: cmp.Or(w.CSIDriver, svid.DefaultCSIDriver), Node: c.Node.Name,
		KubeletDir: cmp.Or(w.KubeletDir, svid.DefaultKubeletDir), RecordDir: c.Socket + volumesDirSuffix,
	}
}

var (
	namespaceName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`) })
	accountName   = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-z0-9]([-.a-z0-9]{0,61}[a-z0-9])?$`) })
	unitName      = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[-\w:.@\\]+\.(service|scope)$`) })
)

func (c *Config) checkWorkloadSockets() error {
	w := c.WorkloadIdentity
	socket := c.WorkloadSocket
	switch kubernetes := c.Kubernetes.Enabled(); {
	case !kubernetes && (w.CSIDriver != "" || w.KubeletDir != ""):
		return errors.New("workloadIdentity: csiDriver and kubeletDir require Kubernetes; use workloadSocket instead")
	case w.KubeletDir != "" && !filepath.IsAbs(w.KubeletDir):
		return fmt.Errorf("workloadIdentity.kubeletDir %q: want an absolute path", w.KubeletDir)
	case w.CSIDriver != "" && !accountName().MatchString(w.CSIDriver):
		return fmt.Errorf("workloadIdentity.csiDriver %q: want a name such as csi.spiffe.io, or none", w.CSIDriver)
	case socket.Path == "" && len(socket.Processes) > 0:
		return errors.New("workloadSocket.processes requires workloadSocket.path")
	case socket.Path == "" && w.Enabled && c.Cluster.Chained && !kubernetes:
		return errors.New("workloadIdentity has no TCP endpoint in chained mode: set workloadSocket.path")
	case socket.Path == "":
		return nil
	case !w.Enabled:
		return errors.New("workloadSocket requires workloadIdentity.enabled")
	case kubernetes:
		return errors.New("workloadSocket is not supported on Kubernetes, where pods mount a volume: remove it")
	case !filepath.IsAbs(socket.Path) || strings.HasSuffix(socket.Path, "/") || len(socket.Path) > 107:
		return fmt.Errorf("workloadSocket.path %q: want an absolute file name of at most 107 bytes", socket.Path)
	case filepath.Clean(socket.Path) == filepath.Clean(c.Socket):
		return errors.New("workloadSocket.path is the agent's own socket: choose another path")
	}
	_, err := socket.rules()
	return err
}

func (c WorkloadSocketConfig) rules() (rules []workloads.ProcessRule, err error) {
	for i, p := range c.Processes {
		rule, err := p.rule()
		if err != nil {
			return nil, fmt.Errorf("workloadSocket.processes[%d]: %w", i, err)
		}
		rules = append(rules, rule)
	}
	return rules, nil
}

func (p WorkloadProcessConfig) rule() (workloads.ProcessRule, error) {
	rule := workloads.ProcessRule{Unit: p.Unit, Namespace: p.Namespace, ServiceAccount: p.ServiceAccount}
	switch {
	case p.User == "" && p.Unit == "":
		return rule, errors.New("set user, unit or both")
	case p.Unit != "" && !unitName().MatchString(p.Unit):
		return rule, fmt.Errorf("unit %q: want the full name of a service or scope, such as nginx.service", p.Unit)
	case !namespaceName().MatchString(p.Namespace) || !accountName().MatchString(p.ServiceAccount):
		return rule, errors.New("namespace and serviceAccount must be lower-case DNS names of at most 63 characters")
	case p.User == "":
		return rule, nil
	}
	uid, err := strconv.ParseUint(p.User, 10, 32)
	if err != nil {
		account, failure := user.Lookup(p.User)
		if failure != nil {
			return rule, fmt.Errorf("%w; create the user, or give its UID", failure)
		}
		uid, err = strconv.ParseUint(account.Uid, 10, 32)
	}
	rule.UID = new(uint32(uid))
	return rule, err
}
