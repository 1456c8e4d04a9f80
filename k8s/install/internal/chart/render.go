// Package chart renders an installation's objects, and the CLI's temporary pods, from the
// templates of the Helm chart. It does no I/O.
package chart

import (
	"bytes"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"strings"
	"sync"
	"text/template"

	sprig "github.com/go-task/slim-sprig/v3"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"

	"causeway/deploy/helm"
	"causeway/internal/version"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// This file renders the chart's templates as Helm does. Helm's own engine would link
// client-go's clientset, which slows the start of every process of this binary.

// ownTemplates has the pods that only the CLI runs. They use the chart's named templates.
//
//go:embed templates
var ownTemplates embed.FS

// templates has each file under its path below a directory "templates".
var templates = sync.OnceValues(func() (*template.Template, error) {
	all := template.New("").Option("missingkey=zero").Funcs(sprig.TxtFuncMap())
	all.Funcs(helmFunctions(all))

	if err := parseDirectory(all, helm.Files, "causeway/templates"); err != nil {
		return nil, err
	}
	return all, parseDirectory(all, ownTemplates, "templates")
})

func parseDirectory(into *template.Template, files fs.FS, dir string) error {
	return fs.WalkDir(files, dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		text, err := fs.ReadFile(files, path)
		if err != nil {
			return err
		}

		_, err = into.New(strings.TrimPrefix(path, dir+"/")).Parse(string(text))
		return err
	})
}

// helmFunctions returns those of Helm's additions to Sprig that the chart uses.
func helmFunctions(all *template.Template) template.FuncMap {
	return template.FuncMap{
		"include": func(name string, data any) (string, error) {
			var text strings.Builder
			err := all.ExecuteTemplate(&text, name, data)
			return text.String(), err
		},
		"required": func(message string, value any) (any, error) {
			if value == nil || value == "" {
				return nil, errors.New(message)
			}
			return value, nil
		},
		"toYaml": func(value any) (string, error) {
			text, err := yaml.Marshal(value)
			return strings.TrimSuffix(string(text), "\n"), err
		},
		"fromYaml": func(text string) (fields map[string]any, err error) {
			err = yaml.Unmarshal([]byte(text), &fields)
			return fields, err
		},
	}
}

// chartFiles is Helm's built-in object Files.
type chartFiles struct{}

// Get returns a file of the chart.
func (chartFiles) Get(name string) (string, error) {
	text, err := helm.Files.ReadFile("causeway/" + name)
	return string(text), err
}

// Render returns the objects of some templates, in order. extra adds to Helm's
// built-in objects.
func Render(o options.Options, extra map[string]any, files ...string) (objects []runtime.Object, err error) {
	all, err := templates()
	if err != nil {
		return nil, err
	}
	root, err := builtInObjects(o)
	if err != nil {
		return nil, err
	}
	maps.Copy(root, extra)

	for _, file := range files {
		var text bytes.Buffer
		if err := all.ExecuteTemplate(&text, file, root); err != nil {
			return nil, err
		}

		for document := range bytes.SplitSeq(text.Bytes(), []byte("\n---\n")) {
			object, err := kube.Decode(document)
			if err != nil {
				return nil, fmt.Errorf("the template %s: %w", file, err)
			}
			if object != nil {
				objects = append(objects, object)
			}
		}
	}
	return objects, nil
}

// builtInObjects returns the templates' context.
func builtInObjects(o options.Options) (map[string]any, error) {
	values, err := valuesWithDefaults(o)
	if err != nil {
		return nil, err
	}

	return map[string]any{
		"Values":  values,
		"Release": map[string]any{"Name": o.Release, "Namespace": o.Namespace},
		"Chart":   map[string]any{"AppVersion": version.ImageTag()},
		"Files":   chartFiles{},
		// The CLI detects the platform itself, and then drops what an old cluster lacks.
		"Capabilities": map[string]any{"KubeVersion": map[string]any{"Version": ""}},

		"RollbackMasqueradesPeers": o.MasqueradesPeers(),
	}, nil
}

// valuesWithDefaults returns the options as Helm passes values to templates.
func valuesWithDefaults(o options.Options) (map[string]any, error) {
	defaults, err := helm.Files.ReadFile("causeway/values.yaml")
	if err != nil {
		return nil, err
	}
	given, err := o.HelmValues()
	if err != nil {
		return nil, err
	}

	values := map[string]any{}
	for _, text := range [][]byte{defaults, given} {
		var layer map[string]any
		if err := yaml.Unmarshal(text, &layer); err != nil {
			return nil, err
		}
		overlay(values, layer)
	}
	return values, nil
}

// overlay merges the maps in above into those in below, and replaces anything else.
func overlay(below, above map[string]any) {
	for key, value := range above {
		section, isSection := below[key].(map[string]any)
		if changes, isMap := value.(map[string]any); isSection && isMap {
			overlay(section, changes)
		} else {
			below[key] = value
		}
	}
}
