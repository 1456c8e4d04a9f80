package options

import (
	"fmt"
	"maps"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"causeway/internal/installopt"
	"causeway/internal/upgrade"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/naming"
)

// StoredKey in the ConfigMap naming.Options has the options.
const StoredKey = "options.yaml"

// ConfigMap returns the ConfigMap naming.Options.
func (o *Options) ConfigMap() (*corev1.ConfigMap, error) {
	stored, err := o.storedYAML()
	if err != nil {
		return nil, fmt.Errorf("install: options: %w", err)
	}

	data := map[string]string{StoredKey: string(stored)}
	if o.GrowsStore {
		data[GrowsKey] = "true"
	}
	o.storePrevious(data)
	return &corev1.ConfigMap{ObjectMeta: naming.ObjectMeta(o.Namespace, naming.Options, ""), Data: data}, nil
}

// The stored options are older than the chart, and the previous version must be able to read them.
// They differ from the values in the names that +stored markers give, and in the fields below.

// storedFields are the keys of the stored options that are no values, or have another type.
type storedFields struct {
	Namespace        string   `json:"namespace"`
	Release          string   `json:"helmRelease,omitempty"`
	APIServer        string   `json:"apiServer,omitempty"`
	ImagePullSecrets []string `json:"imagePullSecrets,omitempty"`
}

var storedKeys = []string{"namespace", "helmRelease", "apiServer", "imagePullSecrets"}

// storedYAML returns the options in their stored format.
func (o *Options) storedYAML() ([]byte, error) {
	t, err := jsontree.Of(o.Values)
	if err != nil {
		return nil, err
	}
	own, err := jsontree.Of(storedFields{o.Namespace, o.Release, o.APIServer.String(), o.ImagePullSecrets})
	if err != nil {
		return nil, err
	}
	maps.Copy(t, own)

	for _, option := range installopt.All {
		if option.Stored == installopt.NotStored {
			t.Take(option.Value)
		} else if option.Stored != "" {
			t.Set(option.Stored, t.Take(option.Value))
		}
	}

	// The previous version rejects the sections that it does not know, even if they are empty.
	maps.DeleteFunc(t, func(_ string, value any) bool {
		section, isSection := value.(map[string]any)
		return isSection && len(section) == 0
	})
	return yaml.Marshal(t)
}

// ParseStored returns the options in the ConfigMap naming.Options, of any release. unmarshal is
// yaml.UnmarshalStrict to reject unknown options, or else yaml.Unmarshal.
func ParseStored(stored *corev1.ConfigMap, unmarshal func([]byte, any, ...yaml.JSONOpt) error) (*Options, error) {
	text := upgrade.InstallOptions([]byte(stored.Data[StoredKey]))
	var own storedFields
	if err := yaml.Unmarshal(text, &own); err != nil {
		return nil, err
	}
	t, err := jsontree.Parse(text)
	if err != nil {
		return nil, err
	}

	for _, key := range storedKeys {
		delete(t, key)
	}
	for _, option := range installopt.All {
		if option.Stored != "" && option.Stored != installopt.NotStored {
			t.Set(option.Value, t.Take(option.Stored))
		}
	}

	o := &Options{Namespace: own.Namespace, Release: own.Release, Previous: readPreviousInstall(stored)}
	if err := unmarshal([]byte(jsontree.Text(t)), &o.Values); err != nil {
		return nil, err
	}
	o.APIServer = ParseAPIServer(own.APIServer)
	o.ImagePullSecrets = own.ImagePullSecrets
	return o, nil
}

// GrowsKey in the ConfigMap naming.Options holds Options.GrowsStore.
const GrowsKey = "etcd-grows"
