package view

import (
	"encoding/json"
	"strings"
	"testing"

	"fermata/protocol/api"
)

func TestCluster_ShowsWhatGatewaysHaveRefused(t *testing.T) {
	card := &api.NICStatus{Name: "nic0", Refusals: map[string]uint64{"tcp-limit": 3, "udp-limit": 0}}
	c := OfCluster(&api.Cluster{Guests: []*api.GuestStatus{{Name: "g1", Nics: []*api.NICStatus{card}}}})
	var table strings.Builder
	const rows = "GUEST NIC REFUSED BY GATEWAY REASON g1 nic0 3 tcp-limit"
	err := c.WriteTable(&table)
	if err != nil || !strings.HasSuffix(strings.Join(strings.Fields(table.String()), " "), rows) {
		t.Errorf("table %s, %v; want it to end with %s", &table, err, rows)
	}
	const field = `"refusals":{"tcp-limit":3,"udp-limit":0}`
	if text, err := json.Marshal(c); err != nil || !strings.Contains(string(text), field) {
		t.Errorf("document %s, %v; want %s", text, err, field)
	}
}
