package view

import (
	"io"
	"strings"
	"testing"

	"fermata/protocol/api"
)

func TestWriteTable_Wording(t *testing.T) {
	for want, write := range map[string]func(io.Writer) error{
		"released the guests of job":                        Released{Deleted: "job"}.WriteTable,
		"1 checkpoint and 0 base images in 1 pack, 2 packs": RepoCheck{Checkpoints: 1, Packs: 1, ReadPacks: 2}.WriteTable,

		"damaged: 1 of 7 checkpoints and 0 of 0 base images": RepoCheck{Checkpoints: 7, Damage: []RepoDamage{
			{Hits: []RepoHit{{Checkpoint: "sim@1"}}}, {Hits: []RepoHit{{Checkpoint: "sim@1"}}},
		}}.WriteTable,
		"prune again when there is room (write)": RepoPrune{Done: &RepoPruneDone{NoRoom: "write\nclose"}}.WriteTable,

		"web/lan; a restart": OfNode(&api.NodeInfo{OldGateways: []string{"web/lan"}}).WriteTable,
		"sim@9       no room; not final": Drain{
			Clusters: []Drained{{CheckpointID: "sim@9", Waiting: "no room", NotFinal: "late"}},
		}.WriteTable,
		"  operator  took": Operations{[]Operation{{By: "operator operator", Text: "took"}}}.WriteTable,
		"n1    -       -":  Restart{Plan: []Assignment{{Guest: "adopted", Node: "n1"}}}.WriteTable,
	} {
		var got strings.Builder
		if err := write(&got); err != nil || !strings.Contains(got.String(), want) {
			t.Errorf("%q, %v; want %q", got.String(), err, want)
		}
	}
}
