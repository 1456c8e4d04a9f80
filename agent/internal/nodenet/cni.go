package nodenet

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// describeCNI adds the files that a container runtime loads. Of the others it adds only the
// names, because plugins keep their kubeconfigs there.
func describeCNI(dir string, add func(name string, data []byte, err error)) {
	entries, err := os.ReadDir(dir)
	var names []byte
	for _, e := range entries {
		names = append(names, e.Name()+"\n"...)
	}
	add("cni/files.txt", names, err)

	for _, e := range entries {
		if e.IsDir() || !slices.Contains([]string{".conf", ".conflist", ".json"}, filepath.Ext(e.Name())) {
			continue
		}
		data, err := readRedacted(filepath.Join(dir, e.Name()))
		add("cni/"+e.Name(), data, err)
	}
}

func readRedacted(file string) ([]byte, error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	var config any
	if json.Unmarshal(data, &config) != nil {
		return nil, errors.New("omitted: it is not valid JSON, so credentials cannot be removed from it")
	}
	data, err = json.MarshalIndent(redact(config), "", "  ")
	return append(data, '\n'), err
}

const removed = "[removed]"

// redact removes what may be a credential, such as Calico's k8s_auth_token.
func redact(value any) any {
	switch v := value.(type) {
	case map[string]any:
		for key, member := range v {
			if namesCredential(key) {
				v[key] = removed
			} else {
				v[key] = redact(member)
			}
		}
	case []any:
		for i, element := range v {
			v[i] = redact(element)
		}
	case string:
		isURLWithUser := strings.Contains(v, "://") && strings.Contains(v, "@")
		if isURLWithUser || strings.Contains(v, "PRIVATE KEY") {
			return removed
		}
	}
	return value
}

func namesCredential(key string) bool {
	return slices.ContainsFunc([]string{"token", "pass", "secret", "key", "auth", "credential"}, func(word string) bool {
		return strings.Contains(strings.ToLower(key), word)
	})
}
