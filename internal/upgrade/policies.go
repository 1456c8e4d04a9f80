package upgrade

import "encoding/json"

type savedSet struct {
	Entries map[string]savedEntry `json:"entries,omitempty"`
	Floor   int64                 `json:"floor,omitempty"`
}

type savedEntry struct {
	Value   []byte `json:"value"`
	Version int64  `json:"version"`
}

// PoliciesFile converts the policies.json of an agent in the given cluster.
//
// Before 0.6.0, the file had no decisions. The cluster's own policies were among the
// documents, with one version for all of them, or before 0.5.0 with none. They become a
// durable set, so that the node enforces them without etcd, and writes them back.
func PoliciesFile(data []byte, cluster string) ([]byte, error) {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(data, &fields); err != nil {
		return nil, err
	}
	if fields["decisions"] != nil {
		return data, nil
	}

	var old struct {
		Version   int64             `json:"version"`
		Documents []json.RawMessage `json:"documents"`
	}
	if err := json.Unmarshal(data, &old); err != nil {
		return nil, err
	}

	// Version 1 yields to every decision that has a real one.
	version := max(old.Version, 1)
	set := savedSet{Entries: map[string]savedEntry{}, Floor: version}
	var others []json.RawMessage
	for _, document := range old.Documents {
		var ref struct{ Cluster, Kind, Namespace, Name string }
		if err := json.Unmarshal(document, &ref); err != nil {
			return nil, err
		}

		if ref.Cluster == cluster {
			set.Entries[ref.Kind+"/"+ref.Namespace+"/"+ref.Name] = savedEntry{document, version}
		} else {
			others = append(others, document)
		}
	}

	// A peer's policies are saved only with the cluster's consent. So a file with nothing
	// else is from a former cluster, and its version must delete nothing in this one.
	moved := len(set.Entries) == 0 && len(others) > 0
	unused := len(set.Entries) == 0 && old.Version == 0
	if moved || unused {
		return data, nil
	}

	delete(fields, "version")
	fields["cluster"] = encode(cluster)
	fields["decisions"] = encode(set)
	fields["documents"] = encode(others)
	return encode(fields), nil
}
