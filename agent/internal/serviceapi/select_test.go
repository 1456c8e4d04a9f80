package serviceapi

import (
	"reflect"
	"slices"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
)

func TestOneServiceIsListedAsAmongAll(t *testing.T) {
	s := &API{}
	s.Tables = tabletest.New(t)
	s.Node = identity.Node{Cluster: "east", Name: "node1"}
	for _, name := range []string{"shop/cart", "test/cart", "shop/web"} {
		for _, cluster := range []string{"east", "west"} {
			tabletest.Put(t, s.Tables, s.Tables.Services, lb.Service{
				Cluster: cluster, Name: lb.ParseName(name), Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: 80}},
			})
		}
	}
	all, _, err := s.services("")
	if err != nil {
		t.Fatal(err)
	}

	for only, names := range map[string][]string{
		"shop/cart": {"shop/cart"},
		"cart":      {"shop/cart", "test/cart"},
		"shop/none": nil,
	} {
		want := slices.DeleteFunc(slices.Clone(all), func(service api.Service) bool {
			return !slices.Contains(names, service.Name.String())
		})
		got, _, err := s.services(only)
		if err != nil || len(got) != len(names) || !reflect.DeepEqual(got, want) {
			t.Errorf("%s selects %+v (%v), want %+v", only, got, err, want)
		}
	}
}
