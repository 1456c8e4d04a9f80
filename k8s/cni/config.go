package cni

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/types"

	"causeway/observe/api"
)

// Config is the plugin's entry in a network configuration. Standard CNI keys
// that request unsupported features are rejected.
type Config struct {
	types.PluginConf
	// Chained is true if an earlier plugin creates the pod's interface and
	// assigns its IPs.
	Chained bool `json:"chained,omitempty"`
	// Namespace is that of the network's containers, which are then not Kubernetes pods.
	Namespace string `json:"namespace,omitempty"`
	// Socket is the agent's socket. It defaults to the container runtime's
	// $CAUSEWAY_SOCKET, then to api.DefaultSocket.
	Socket string `json:"socket,omitempty"`
	// LogFile is the file to which calls are logged. By default there is none.
	LogFile string `json:"logFile,omitempty"`
	// LogLevel is debug, info (the default), warn or error.
	LogLevel string `json:"logLevel,omitempty"`
	// IPMasq is the specification's ipMasq.
	IPMasq bool `json:"ipMasq,omitempty"`

	level slog.Level
}

// allowedKeys lists the allowed configuration keys. Runtimes may add keys that
// start with "cni.dev/".
var allowedKeys = []string{
	"cniVersion", "name", "type", "capabilities", "runtimeConfig", "args", "ipMasq", "ipam", "dns",
	"prevResult", "chained", "namespace", "socket", "logFile", "logLevel",
}

var levels = map[string]slog.Level{
	"": slog.LevelInfo, "debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn,
	"error": slog.LevelError,
}

// decodeConfig parses the plugin's configuration. Errors are *types.Error.
func decodeConfig(data []byte) (*Config, error) {
	var keys map[string]json.RawMessage
	if err := json.Unmarshal(data, &keys); err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, fmt.Sprintf("network configuration: %v", err), "")
	}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if !slices.Contains(allowedKeys, key) && !strings.HasPrefix(key, "cni.dev/") {
			return nil, badConfig(
				"unknown key %q: %s supports chained, namespace, socket, logFile, logLevel and the standard CNI keys", key, Name)
		}
	}
	conf := new(Config)
	if err := json.Unmarshal(data, conf); err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, fmt.Sprintf("network configuration: %v", err), "")
	}
	return conf, conf.setDefaultsAndValidate()
}

// setDefaultsAndValidate applies defaults and validates the configuration.
func (c *Config) setDefaultsAndValidate() error {
	if c.Socket == "" {
		c.Socket = cmp.Or(os.Getenv(api.SocketEnv), api.DefaultSocket)
	}
	known := false
	c.level, known = levels[c.LogLevel]
	if !known {
		return badConfig("logLevel %q: want debug, info, warn or error", c.LogLevel)
	}
	for key, path := range map[string]string{"socket": c.Socket, "logFile": c.LogFile} {
		if path != "" && !filepath.IsAbs(path) {
			return badConfig("%s %q: want an absolute path", key, path)
		}
	}
	for _, capability := range slices.Sorted(maps.Keys(c.Capabilities)) {
		if c.Capabilities[capability] && (capability != portMappings || c.Namespace == "") {
			return badConfig("capability %q: %s supports no capabilities", capability, Name)
		}
	}
	switch {
	case !c.IPAM.IsEmpty() && c.Chained:
		return badConfig("ipam %q: in chained mode, the plugin before %s assigns addresses", c.IPAM.Type, Name)
	case !c.IPAM.IsEmpty():
		return badConfig("ipam %q: the agent assigns addresses from the node's pod CIDRs", c.IPAM.Type)
	case c.Chained && c.Namespace != "":
		return badConfig("namespace: chained mode supports only Kubernetes pods")
	case c.IPMasq:
		return badConfig("ipMasq: %s does not masquerade", Name)
	}
	return nil
}

func badConfig(format string, args ...any) error {
	return types.NewError(types.ErrInvalidNetworkConfig, fmt.Sprintf(format, args...), "")
}

// pod holds the kubelet's CNI_ARGS, which identify the pod. The field names
// must match the argument names.
type pod struct {
	types.CommonArgs
	K8S_POD_NAMESPACE          types.UnmarshallableString
	K8S_POD_NAME               types.UnmarshallableString
	K8S_POD_INFRA_CONTAINER_ID types.UnmarshallableString
	K8S_POD_UID                types.UnmarshallableString
}

// podOf parses CNI_ARGS. Errors are *types.Error.
func podOf(args string) (*pod, error) {
	p := new(pod)
	if err := types.LoadArgs(args, p); err != nil {
		return nil, types.NewError(types.ErrInvalidEnvironmentVariables, fmt.Sprintf("CNI_ARGS: %v", err), "")
	}
	if p.K8S_POD_NAMESPACE == "" || p.K8S_POD_NAME == "" {
		return nil, types.NewError(types.ErrInvalidEnvironmentVariables,
			fmt.Sprintf("CNI_ARGS %q do not identify a pod", args),
			"K8S_POD_NAMESPACE and K8S_POD_NAME are missing: this node connects only Kubernetes pods")
	}
	return p, nil
}
