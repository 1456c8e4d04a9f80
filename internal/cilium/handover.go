package cilium

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// HandoverName is the ConfigMap in Causeway's namespace that has a Handover as JSON,
// at HandoverKey. It is in Kubernetes so that it survives the loss of Causeway's etcd.
const HandoverName, HandoverKey = "causeway-handover", "state"

// Handover is what Causeway has taken over from ClusterMesh for one cluster's
// clients. The zero value is standby.
type Handover struct {
	// All covers new connections to pod IPs, and is the default for Services.
	All bool `json:"all,omitempty"`
	// Finished also covers open connections. It requires All, without exceptions.
	Finished bool `json:"finished,omitempty"`
	// Services has the exceptions, by NAMESPACE/* or NAMESPACE/NAME.
	Services map[string]bool `json:"services,omitempty"`
}

// ParseHandover reverses String. An empty text is standby.
func ParseHandover(text string) (h Handover, err error) {
	if text != "" {
		d := json.NewDecoder(strings.NewReader(text))
		d.DisallowUnknownFields()
		err = d.Decode(&h)
		if err == nil && !json.Valid([]byte(text)) {
			err = errors.New("text follows the JSON object")
		}
	}
	if err == nil && h.Finished && !h.Complete() {
		err = fmt.Errorf("%q needs %q, and no %q", "finished", "all", "services")
	}
	if err != nil {
		return Handover{}, fmt.Errorf("key %s of the ConfigMap %s is invalid: %w", HandoverKey, HandoverName, err)
	}
	return h, nil
}

func (h Handover) String() string {
	text, _ := json.Marshal(h) // It has only strings and booleans.
	return string(text)
}

// Complete reports whether Causeway gets all new connections.
func (h Handover) Complete() bool { return h.All && len(h.Services) == 0 }

// Stage returns standby, partial, active or finished.
func (h Handover) Stage() string {
	switch {
	case h.Finished:
		return "finished"
	case len(h.Services) > 0:
		return "partial"
	case h.All:
		return "active"
	}
	return "standby"
}

// DescribeStage returns a stage with its meaning.
func DescribeStage(stage string) string {
	return stage + map[string]string{
		"standby":  " (ClusterMesh carries global Services and pod IPs, and Cilium enforces their policies)",
		"partial":  " (ClusterMesh still gets some new connections)",
		"active":   " (Causeway gets new connections, and ClusterMesh keeps its open ones)",
		"finished": " (ClusterMesh is no longer needed)",
	}[stage]
}

// Covers reports whether Causeway serves the Service NAMESPACE/NAME.
func (h Handover) Covers(service string) bool {
	for _, key := range []string{service, wildcard(service)} {
		if taken, ok := h.Services[key]; ok {
			return taken
		}
	}
	return h.All
}

// With returns the state after Services are taken over, or given back.
func (h Handover) With(taken bool, patterns ...string) Handover {
	h.Services = maps.Collect(maps.All(h.Services))
	for _, pattern := range patterns {
		maps.DeleteFunc(h.Services, func(key string, _ bool) bool { return Matches(pattern, key) })
		if h.Covers(pattern) != taken {
			h.Services[pattern] = taken
			h.Finished = false
		}
	}
	return h
}

// Matches reports whether NAMESPACE/* or NAMESPACE/NAME selects a Service.
func Matches(pattern, service string) bool {
	return slices.Contains([]string{service, wildcard(service)}, pattern)
}

func wildcard(service string) string {
	namespace, _, _ := strings.Cut(service, "/")
	return namespace + "/*"
}
