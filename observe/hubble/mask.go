package hubble

import (
	"fmt"
	"strings"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/fieldmaskpb"
)

// mask is a tree of the fields to send. An empty mask keeps everything.
type mask map[protoreflect.Name]mask

func parseMask(m *fieldmaskpb.FieldMask) (mask, error) {
	valid, err := fieldmaskpb.New(&flowpb.Flow{}, m.GetPaths()...)
	if err != nil {
		return nil, fmt.Errorf("field_mask: %w", err)
	}
	valid.Normalize() // removes "a.b" if there is "a"
	root := mask{}
	for _, path := range valid.Paths {
		node := root
		for part := range strings.SplitSeq(path, ".") {
			name := protoreflect.Name(part)
			if node[name] == nil {
				node[name] = mask{}
			}
			node = node[name]
		}
	}
	return root, nil
}

// apply clears the fields that are not in the mask.
func (k mask) apply(m protoreflect.Message) {
	if len(k) == 0 {
		return
	}
	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		if below, keep := k[field.Name()]; !keep {
			m.Clear(field)
		} else if len(below) > 0 {
			below.apply(value.Message())
		}
		return true
	})
}
