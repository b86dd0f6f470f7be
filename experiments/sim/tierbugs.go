package main

const (
	ledgerFile     = "protocol/tier/ledger.go"
	shelfFile      = "protocol/tier/shelf.go"
	partnerFile    = "protocol/tier/partner.go"
	tierNodeFile   = "experiments/sim/tiers/node.go"
	tierMemberFile = "experiments/sim/tiers/member.go"
	tierDrainFile  = "experiments/sim/tiers/drain.go"
)

// deadStaysDead does not let a part keep a pack that the part before it had ceased to name.
const deadStaysDead = `
	names := func(age uint64, pack P) (named, known bool) {
		all, known := s.parts[Part{p.Chain, p.Epoch - age}]
		for _, one := range all { named = named || one == pack }
		return named, known
	}
	var live []P
	for _, pack := range packs {
		once, _ := names(2, pack)
		if lately, known := names(1, pack); lately || !known || !once { live = append(live, pack) }
	}
	packs = live
`

// tierBugs each break a rule for transient checkpoints.
var tierBugs = []bug{
	{"pair two nodes of one failure group", "T1", []edit{{partnerFile, "a.Group != b.Group", "$old || $broken"}}},
	{"choose a spare partner in the same failure group", "T1", []edit{
		{partnerFile, "n.Group != group", "($old || $broken)"},
	}},
	{"commit before the partner has answered", "T1", []edit{
		{tierMemberFile, "return replicated()", "if $broken { return nil }; $old"},
	}},
	{"move a leaf to the new base although it has changed since", "T2", []edit{
		{tierMemberFile, "l.leaf == m.stable[i].leaf", "$old || $broken"},
	}},
	{"build on a drain that the node has not seen", "T2", []edit{
		{tierMemberFile, "m.stableEpoch != base", "$old && !$broken"},
	}},
	{"commit on a base that was superseded", "T3", []edit{{ledgerFile, "c.Base != l.Base", "$old && !$broken"}}},
	{"delete the base of a transient checkpoint", "T3", []edit{
		{ledgerFile, "stable >= c.Base", "$old && !($broken && stable == c.Base)"},
	}},
	{"assume that the base is the newest stable checkpoint", "T3", []edit{
		{ledgerFile, "stable >= l.Base", "$old && !$broken"},
	}},
	{"build on a checkpoint that the operator deletes", "T3", []edit{
		{ledgerFile, "l.Base == stable", "$old && !$broken"},
	}},
	{"free the pack of a page that has come back", "T4", []edit{
		{shelfFile, "s.parts[p] = packs", "if $broken {" + deadStaysDead + "}; $old"},
	}},
	{"find a page that comes back in a pack that is gone", "T4", []edit{
		{tierMemberFile, "return gone(in)", "$old && !$broken"},
	}},
	{"sweep packs while a part is being added", "T4", []edit{
		{shelfFile, "s.users[c] == 0 && !named[pack]", "$old || $broken && !named[pack]"},
	}},
	{"drop the parts of a drain that newer rounds have overtaken", "T4", []edit{
		{ledgerFile, "epoch == k.Draining", "$old && !$broken"},
	}},
	{"drop the parts of a round in flight", "T4", []edit{
		{"coordinator/store/tier.go", "!c.ShouldRun()", "($old || $broken)"},
	}},
	{"drop parts from which memory still arrives", "T4", []edit{{tierNodeFile, "epoch < reading", "$old && !$broken"}}},
	{"make do with the parts that are left", "T2|T5", []edit{{tierDrainFile, "len(parts) < k.Parts", "$old && !$broken"}}},
	{"keep a damaged copy instead of fetching the other", "T5|T6", []edit{
		{tierNodeFile, "if n.intact(wanted)", "$old || $broken && n.shelf.HasPack(wanted)"},
	}},
	{"never restart from a drain that newer rounds have overtaken", "T5", []edit{
		{"experiments/sim/tiers/restart.go", "all = append(all, k.Epoch)",
			"if _, kept := l.cluster.Tier.Find(k.Epoch); kept || !$broken { $old }"},
	}},
	{"commit a round that was aborted", "T6", []edit{{ledgerFile, "c.Epoch <= l.Closed", "$old && !$broken"}}},
	{"let a drain supersede later checkpoints", "T6", []edit{{ledgerFile, "c.Epoch <= epoch", "$old || $broken"}}},
	{"keep checkpoints that a rollback has left behind", "T6", []edit{
		{ledgerFile, "c.Epoch > origin", "$old && !$broken"},
	}},
	{"end a drain during a restart", "T5|T6|T8", []edit{{tierDrainFile, "return !l.claimed", "$old || $broken"}}},
	{"drain a damaged checkpoint for ever", "T7", []edit{
		{ledgerFile, "Damaged(epoch uint64) Ledger {", "$old if $broken { return l }"},
	}},
	{"give up a checkpoint without a note", "T8", []edit{
		{"protocol/tier/drop.go", "l = l.EndDrain(c.Epoch)", "$old; if $broken { continue }"},
	}},
	{"never close a chain", "T7", []edit{{shelfFile, "Close(c Chain) {", "$old if $broken { return }"}}},
}
