package installcmd

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"helm.sh/helm/v4/pkg/strvals"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/installopt"
	"causeway/internal/spelling"
	"causeway/internal/upgrade"
	"causeway/k8s/install/options"
)

// This file implements --set. A scalar or a plain list becomes its flag, and so
// gets that flag's checks. Objects are merged into the stored option, as by
// "helm upgrade --reuse-values".

// The two values that make up --api-server.
const apiServerHost, apiServerPort = "apiServer.host", "apiServer.port"

// setValues holds the values of --set by their dotted names.
type setValues map[string]any

// parseSet parses the arguments of --set, and sets the flags that they stand for.
// It returns the values that [setValues.merge] must apply.
func parseSet(flags *pflag.FlagSet, args []string) (setValues, error) {
	tree := map[string]any{}
	for _, arg := range args {
		if err := strvals.ParseInto(arg, tree); err != nil {
			return nil, cli.UsageError("--set: %v; want KEY=VALUE, or KEY={A,B} for a list", err)
		}
	}
	values := setValues{}
	if err := values.collect("", tree); err != nil {
		return nil, err
	}

	for _, name := range slices.Sorted(maps.Keys(values)) {
		option := installopt.ByValue(name)
		if name == apiServerPort {
			option = installopt.ByValue(apiServerHost)
		}

		flag := flags.Lookup(option.Flag)
		switch {
		case option.Flag == "":
			return nil, cli.UsageError("--set %s: only the Helm chart has this value", name)
		case flag == nil:
			return nil, cli.UsageError("--set %s: only install has this value", name)
		case flag.Changed:
			return nil, cli.UsageError("--set %s and --%s are the same option: remove one of them", name, flag.Name)
		case isObject(option), option.Value == apiServerHost:
			continue
		}

		if err := setFlag(flag, option, values[name]); err != nil {
			return nil, cli.UsageError("--set %s: %v", name, err)
		}
		delete(values, name)
	}

	// A value of the wrong type fails before any cluster is contacted.
	return values, values.merge(&options.Options{APIServer: options.ParseAPIServer("host:443")})
}

// collect adds the values below a section, and rejects unknown keys.
func (values setValues) collect(section string, tree map[string]any) error {
	for _, key := range slices.Sorted(maps.Keys(tree)) {
		name := strings.TrimPrefix(section+"."+key, ".")
		inner, isTree := tree[key].(map[string]any)
		children := installopt.Children(name)
		switch {
		case installopt.ByValue(name).Value != "":
			values[name] = tree[key]
		case isTree:
			if err := values.collect(name, inner); err != nil {
				return err
			}
		case len(children) > 0:
			return cli.UsageError("--set %s: this is a section, with values such as %s", name, children[0])
		default:
			return unknownValue(name)
		}
	}
	return nil
}

func unknownValue(name string) error {
	if err := upgrade.CheckValue(name); err != nil {
		return cli.UsageError("--set: %v", err)
	}

	meant := cmp.Or(installopt.ByFlag(name).Value, spelling.Nearest(name, valueNames()))
	if meant != "" {
		return cli.UsageError("--set %s: there is no such value; did you mean %s?", name, meant)
	}
	return cli.UsageError("--set %s: there is no such value; see docs/use/install-options.md", name)
}

// valueNames returns the values that have a flag.
func valueNames() []string {
	names := []string{apiServerPort}
	for _, option := range installopt.All {
		if option.Flag != "" {
			names = append(names, option.Value)
		}
	}
	return names
}

func completeValues(*cobra.Command, []string, string) (words []cobra.Completion, _ cobra.ShellCompDirective) {
	for _, name := range valueNames() {
		words = append(words, name+"=")
	}
	return words, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveNoSpace
}

// isObject reports whether a value is an object or a list of objects, which its
// flag spells in another way.
func isObject(option installopt.Option) bool {
	t := option.In(new(options.Options)).Type()
	if t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	_, isText := t.MethodByName("MarshalText") // such as a CIDR
	return t.Kind() == reflect.Map || (t.Kind() == reflect.Struct && !isText)
}

// setFlag sets a flag to a scalar or a list. null selects the default.
func setFlag(flag *pflag.Flag, option installopt.Option, value any) error {
	flag.Changed = true
	if list, ok := flag.Value.(pflag.SliceValue); ok {
		items, err := listItems(value)
		if err != nil {
			return err
		}
		return list.Replace(items)
	}

	text := fmt.Sprint(value)
	switch value := value.(type) {
	case []any, map[string]any:
		return errors.New("want a single value")
	case nil:
		text = flag.DefValue
		if on, ok := option.Chart.(bool); ok {
			text = fmt.Sprint(on)
		}
	case bool:
		if flag.Value.Type() == "string" { // as the chart does
			text = map[bool]string{true: "on", false: "off"}[value]
		}
	}

	switch {
	case option.Flag == "transit":
		text = cmp.Or(text, "off")
	case option.Flag == "route-by-address" && (value == nil || text == ""): // detected
		flag.Changed = false
		return nil
	}
	if flag.Value.Set(text) != nil {
		return fmt.Errorf("%q is not a valid %s", text, flag.Value.Type())
	}
	return nil
}

// listItems returns a list's items as text. A scalar is a list of one.
func listItems(value any) (items []string, _ error) {
	list, isList := value.([]any)
	if !isList && value != nil {
		list = []any{value}
	}

	for i, item := range list {
		if reference, ok := item.(map[string]any); ok && len(reference) == 1 && reference["name"] != nil {
			item = reference["name"] // of imagePullSecrets
		}
		switch item.(type) {
		case nil:
			return nil, fmt.Errorf("item %d is missing: a list is replaced as a whole", i)
		case []any, map[string]any:
			return nil, errors.New("want a list such as {A,B}")
		}
		if item != "" { // Helm parses {} as one empty item.
			items = append(items, fmt.Sprint(item))
		}
	}
	return items, nil
}

// merge applies the values that parseSet has returned.
func (values setValues) merge(o *options.Options) error {
	for _, option := range installopt.All {
		value, given := values[option.Value]
		if !given || !isObject(option) {
			continue
		}
		if err := mergeInto(option.In(o), value); err != nil {
			return cli.UsageError("--set %s: %v", option.Value, err)
		}
	}
	return values.mergeAPIServer(o)
}

func (values setValues) mergeAPIServer(o *options.Options) error {
	newHost, hasHost := values[apiServerHost]
	newPort, hasPort := values[apiServerPort]
	if !hasHost && !hasPort {
		return nil
	}

	host := o.APIServer.Host
	port := o.APIServer.Port
	if hasHost {
		host, _ = newHost.(string)
	}
	if newPort != nil {
		port = fmt.Sprint(newPort)
	}

	switch {
	case host != "":
		o.APIServer = options.APIServer{Host: host, Port: cmp.Or(port, fmt.Sprint(installopt.ByValue(apiServerPort).Chart))}
	case newPort != nil || (newHost != nil && newHost != ""):
		return cli.UsageError("--set %s: want a DNS name or an IP", apiServerHost)
	default:
		o.APIServer = options.APIServer{}
	}
	return nil
}
