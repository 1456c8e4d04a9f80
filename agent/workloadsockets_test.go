package agent

import (
	"strings"
	"testing"
)

func TestWorkloadSocketsAreValidated(t *testing.T) {
	for want, change := range map[string]func(*Config){
		"":                              func(*Config) {},
		"requires workloadIdentity":     func(c *Config) { c.WorkloadIdentity.Enabled = false },
		"requires workloadSocket.path":  func(c *Config) { c.WorkloadSocket.Path = "" },
		"absolute file name":            func(c *Config) { c.WorkloadSocket.Path = "agent.sock" },
		"the agent's own socket":        func(c *Config) { c.Socket = c.WorkloadSocket.Path },
		"not supported on Kubernetes":   func(c *Config) { c.Kubernetes.InCluster = true },
		"kubeletDir require Kubernetes": func(c *Config) { c.WorkloadIdentity.KubeletDir = "/k" },
		"no TCP endpoint": func(c *Config) {
			c.Cluster.Chained = true
			c.WorkloadSocket = WorkloadSocketConfig{}
		},
		"[0]: set user, unit or both":    func(c *Config) { c.WorkloadSocket.Processes[0].User = "" },
		"such as nginx.service":          func(c *Config) { c.WorkloadSocket.Processes[0].Unit = "nginx" },
		"create the user":                func(c *Config) { c.WorkloadSocket.Processes[0].User = "no-such-user" },
		"serviceAccount must be lower-c": func(c *Config) { c.WorkloadSocket.Processes[0].ServiceAccount = "a/b" },
	} {
		c := &Config{WorkloadIdentity: WorkloadIdentityConfig{Enabled: true}, WorkloadSocket: WorkloadSocketConfig{
			Path:      "/run/spiffe/agent.sock",
			Processes: []WorkloadProcessConfig{{User: "0", Namespace: "ops", ServiceAccount: "backup"}},
		}}
		change(c)
		err := c.checkWorkloadSockets()
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
