package watch

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"causeway/lb"
)

// wireSlice is an EndpointSlice whose endpoints are still encoded. The API server
// sends all endpoints when one changes, and only that one needs decoding.
type wireSlice struct {
	metav1.TypeMeta
	metav1.ObjectMeta
	addressType discoveryv1.AddressType
	ports       []discoveryv1.EndpointPort
	endpoints   [][]byte // each a discoveryv1.Endpoint
	// inMaintenance outlasts the annotation, which slimMeta removes.
	inMaintenance bool
}

func (s *wireSlice) key() types.NamespacedName {
	return types.NamespacedName{Namespace: s.Namespace, Name: s.Name}
}

// service returns the Service that s belongs to. Its name is empty if there is none.
func (s *wireSlice) service() lb.Name {
	return lb.Name{Namespace: s.Namespace, Name: s.Labels[discoveryv1.LabelServiceName]}
}

// Fields of the messages EndpointSlice and EndpointSliceList, see
// k8s.io/api/discovery/v1/generated.proto.
const (
	sliceMetadata, sliceEndpoints, slicePorts, sliceAddressType = 1, 2, 3, 4

	listMetadata, listItems = 1, 2
)

// Reset clears s. client-go's decoder requires Reset and Unmarshal.
func (s *wireSlice) Reset() { *s = wireSlice{} }

// Unmarshal decodes data and takes ownership of it.
func (s *wireSlice) Unmarshal(data []byte) error {
	return eachField(data, func(number protowire.Number, value []byte) error {
		switch number {
		case sliceMetadata:
			err := s.ObjectMeta.Unmarshal(value)
			s.inMaintenance = lb.IsInMaintenance(s.Annotations)
			return err
		case sliceEndpoints:
			s.endpoints = append(s.endpoints, value)
		case slicePorts:
			s.ports = append(s.ports, discoveryv1.EndpointPort{})
			return s.ports[len(s.ports)-1].Unmarshal(value)
		case sliceAddressType:
			s.addressType = discoveryv1.AddressType(value)
		}
		return nil
	})
}

// DeepCopyObject returns a shallow copy, since the shared data is never
// modified.
func (s *wireSlice) DeepCopyObject() runtime.Object {
	c := *s
	return &c
}

// wireSliceList is an EndpointSliceList of wireSlices.
type wireSliceList struct {
	metav1.TypeMeta
	metav1.ListMeta
	Items []wireSlice
}

func (l *wireSliceList) Reset() { *l = wireSliceList{} }

func (l *wireSliceList) Unmarshal(data []byte) error {
	return eachField(data, func(number protowire.Number, value []byte) error {
		switch number {
		case listMetadata:
			return l.ListMeta.Unmarshal(value)
		case listItems:
			l.Items = append(l.Items, wireSlice{})
			return l.Items[len(l.Items)-1].Unmarshal(value)
		}
		return nil
	})
}

func (l *wireSliceList) DeepCopyObject() runtime.Object {
	c := *l
	return &c
}

// eachField calls f for each length-delimited field of a protobuf message, and
// skips the others.
func eachField(data []byte, f func(protowire.Number, []byte) error) error {
	for len(data) > 0 {
		number, kind, n := protowire.ConsumeTag(data)
		if n < 0 {
			return fmt.Errorf("reading a field: %w", protowire.ParseError(n))
		}
		data = data[n:]
		n = protowire.ConsumeFieldValue(number, kind, data)
		if n < 0 {
			return fmt.Errorf("reading field %d: %w", number, protowire.ParseError(n))
		}
		if kind == protowire.BytesType {
			value, _ := protowire.ConsumeBytes(data)
			if err := f(number, value); err != nil {
				return fmt.Errorf("reading field %d: %w", number, err)
			}
		}
		data = data[n:]
	}
	return nil
}
