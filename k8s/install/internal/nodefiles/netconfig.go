package nodefiles

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/naming"
)

// configPollInterval is the polling interval for the primary plugin's network
// configuration.
var configPollInterval = 5 * time.Second // a variable for tests

// FollowConfig keeps a node's chained CNI configuration in sync with the primary
// plugin's until ctx is done. It does not recreate a missing configuration,
// since that means it was uninstalled.
func FollowConfig(ctx context.Context, confDir string, log *slog.Logger) {
	f := Files{Mode: naming.ModeChained, ConfDir: confDir}
	lastError := ""
	for {
		changed, err := f.follow()
		switch {
		case err != nil && err.Error() != lastError:
			lastError = err.Error()
			log.Warn("failed to update the CNI configuration from the primary plugin's; will retry", "error", err)
		case changed:
			log.Info("updated the CNI configuration after the primary plugin's changed")
		}
		select {
		case <-time.After(configPollInterval):
		case <-ctx.Done():
			return
		}
	}
}

func (f Files) follow() (changed bool, err error) {
	name := filepath.Join(f.ConfDir, configName)
	has, err := os.ReadFile(name)
	if os.IsNotExist(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if f.alongsideCilium() {
		return true, remove(name)
	}
	want, err := f.config()
	if err != nil || bytes.Equal(has, want) {
		return false, err
	}
	return true, writeAtomically(name, bytes.NewReader(want), 0o644)
}

// config returns the network configuration: our plugin alone, or chained after
// another network's plugins.
func (f Files) config() ([]byte, error) {
	plugin := map[string]any{"type": PluginName}
	if f.Mode == naming.ModeCNI {
		return writeNetConfig(map[string]any{"cniVersion": configVersion, "name": "causeway", "plugins": []any{plugin}})
	}
	plugin["chained"] = true
	others, err := f.networks()
	if err != nil {
		return nil, err
	}
	if len(others) == 0 {
		return nil, fmt.Errorf("prepare node: %w in %s to chain to: wait for the primary CNI plugin, "+
			"specify its directory with %s, or install with %s",
			ErrNoNetwork, f.ConfDir, helmvalues.Name("cni-conf-dir"), helmvalues.Setting("mode", naming.ModeCNI))
	}
	own, err := readNetConfig(filepath.Join(f.ConfDir, configName))
	if err != nil {
		own = nil // missing or invalid
	}
	return others[0].with(plugin, own)
}

// netConfig is a CNI network configuration file on a node.
type netConfig struct {
	name   string
	text   []byte
	fields map[string]any
	// plugins is also set for a single-plugin file.
	plugins []any
}

// derivedKey is the field of our configuration that holds a hash of its source
// configuration. Runtimes ignore it.
const derivedKey = "causewayDerivedOf"

// with returns c with our plugin appended. own is our current configuration.
// Plugins that follow ours in it are kept, because programs such as Istio's
// append themselves to the active file. While c is unchanged, own is returned
// as is, which also preserves their removals.
func (c *netConfig) with(plugin map[string]any, own *netConfig) ([]byte, error) {
	hash := fmt.Sprintf("%x", sha256.Sum256(c.text))
	var behind []any
	if own != nil {
		at := slices.IndexFunc(own.plugins, isOurs)
		if at >= 0 && own.fields[derivedKey] == hash {
			return own.text, nil
		}
		if at >= 0 {
			behind = own.plugins[at+1:]
		}
	}
	plugins := slices.DeleteFunc(slices.Clone(c.plugins), func(p any) bool {
		return slices.ContainsFunc(behind, func(b any) bool { return pluginType(b) == pluginType(p) })
	})
	fields := maps.Clone(c.fields)
	if fields["plugins"] == nil { // a single-plugin file
		fields = map[string]any{"cniVersion": c.fields["cniVersion"], "name": c.fields["name"]}
	}
	fields["plugins"], fields[derivedKey] = slices.Concat(plugins, []any{plugin}, behind), hash
	return writeNetConfig(fields)
}

// networks returns the other plugins' configurations, in the runtime's order of
// precedence. It skips those that are not networks themselves: Multus, which
// copies another file, and loopback.
func (f Files) networks() (all []*netConfig, err error) {
	files, err := f.otherConfigs()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(files, func(c *netConfig) bool {
		return slices.ContainsFunc(c.plugins, func(p any) bool { return isOurs(p) || isMultus(p) }) ||
			(len(c.plugins) == 1 && pluginType(c.plugins[0]) == "loopback")
	}), nil
}

// otherConfigs returns all configuration files except ours.
func (f Files) otherConfigs() (all []*netConfig, err error) {
	entries, err := os.ReadDir(f.ConfDir)
	if err != nil {
		return nil, fmt.Errorf("prepare node: %w", err)
	}
	for _, e := range entries { // sorted
		if e.Name() == configName || e.Name() == lastConfigName ||
			!slices.Contains([]string{".conf", ".conflist", ".json"}, filepath.Ext(e.Name())) ||
			strings.HasPrefix(e.Name(), ".") {
			continue
		}
		c, err := readNetConfig(filepath.Join(f.ConfDir, e.Name()))
		if err != nil {
			return nil, fmt.Errorf("prepare node: %w", err)
		}
		all = append(all, c)
	}
	return all, nil
}

func readNetConfig(name string) (*netConfig, error) {
	text, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	c := &netConfig{name: name, text: text}
	if err := json.Unmarshal(text, &c.fields); err != nil {
		return nil, fmt.Errorf("%s is not a CNI configuration: %w", name, err)
	}
	isList := false
	c.plugins, isList = c.fields["plugins"].([]any)
	if !isList {
		if c.fields["type"] == nil {
			return nil, fmt.Errorf("%s has neither plugins nor a type", name)
		}
		c.plugins = []any{c.fields}
	}
	return c, nil
}

func writeNetConfig(fields map[string]any) ([]byte, error) {
	text, err := json.MarshalIndent(fields, "", "  ")
	if err != nil {
		return nil, fmt.Errorf("prepare node: %w", err)
	}
	return append(text, '\n'), nil
}

func pluginType(plugin any) string {
	fields, _ := plugin.(map[string]any)
	name, _ := fields["type"].(string)
	return name
}

func isOurs(plugin any) bool { return pluginType(plugin) == PluginName }

// isMultus reports whether a plugin only delegates to the plugins embedded in it.
func isMultus(plugin any) bool {
	fields, _ := plugin.(map[string]any)
	return fields["delegates"] != nil || fields["type"] == "multus" || fields["type"] == "multus-shim"
}

// removeFromOtherConfigs removes our plugin from the files that Multus and
// similar tools copied it to. They would keep calling it.
func (f Files) removeFromOtherConfigs() error {
	files, err := f.otherConfigs()
	if err != nil {
		return err
	}
	for _, c := range files {
		if !withoutOurs(c.fields) {
			continue
		}
		text, err := writeNetConfig(c.fields)
		if err != nil {
			return err
		}
		info, err := os.Stat(c.name)
		if err != nil {
			return err
		}
		if err := writeAtomically(c.name, bytes.NewReader(text), info.Mode()); err != nil {
			return err
		}
	}
	return nil
}

// withoutOurs removes our plugin from every plugin list in a configuration, and
// reports whether it found any. A list with no other plugin is left unchanged.
func withoutOurs(fields map[string]any) (found bool) {
	for key, value := range fields {
		list, _ := value.([]any)
		if key == "plugins" && len(list) > 1 && slices.ContainsFunc(list, isOurs) {
			fields[key] = slices.DeleteFunc(list, isOurs)
			found = true
		}
		for _, inner := range list {
			if inner, ok := inner.(map[string]any); ok {
				found = withoutOurs(inner) || found
			}
		}
	}
	return found
}
