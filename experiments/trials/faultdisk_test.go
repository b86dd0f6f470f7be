package trials

import (
	"regexp"
	"strings"
	"time"

	"fermata/experiments/trials/internal/witness"
)

// endOnDisk is end for a fault of the first disk. It must spare the second one, and the guest's frames.
func (s *scene) endOnDisk() time.Duration {
	s.Helper()
	s.struck.wantIO("x.x", secondDisk.writes(0, "x"), secondDisk.flush(), secondDisk.reads(0, 1))
	s.wantClearLink(s.struck, s.peer)
	return s.end()
}

// diskAnswers makes six writes, a flush and two reads during the fault, and reads the six blocks after it.
func diskAnswers(during, after string) func(*scene) {
	return func(s *scene) {
		s.strike()
		s.struck.wantIO(during, firstDisk.writes(0, "abcdef"), firstDisk.flush(), firstDisk.reads(0, 2))
		s.endOnDisk()
		s.struck.wantIO(after, firstDisk.reads(0, 6))
		failed := strings.Count(during, "!")
		s.wantHits(failed, failed, 0)
	}
}

// failsSome expects that after 4 writes, 5 of the next 20 fail, and not just the first 5.
func failsSome(s *scene) {
	s.strike()
	got := s.struck.io(firstDisk.writes(0, strings.Repeat("w", 40)))
	if got[:4]+got[24:] != strings.Repeat("w", 20) || strings.Count(got, "!") != 5 || strings.Contains(got, "!!!!!") {
		s.Errorf("the writes have ended as %q", got)
	}
	s.endOnDisk()
	s.struck.wantIO(strings.ReplaceAll(got, "!", "."), firstDisk.reads(0, len(got)))
	s.wantHits(5, 5, 0)
}

// countsForEachGuest shows that the hits at one guest do not hide that another has had none.
func countsForEachGuest(s *scene) {
	s.strike()
	s.struck.wantIO("!!!", firstDisk.writes(0, "ab"), secondDisk.writes(0, "c"))
	s.peer.wantIO(".", firstDisk.reads(0, 1))
	s.fault = s.awaitHits(s.fault, 3)
	s.wantHits(3, 3, 0)
	s.peer.wantIO("!", firstDisk.writes(0, "a"))
	s.end()
	s.wantHits(4, 3, 1)
}

func stalls(s *scene) {
	s.strike()
	s.struck.wantIO(".", firstDisk.reads(0, 1))
	before := s.struck.look().Requests
	answers := s.struck.beginIO(firstDisk.writes(0, "a"))
	s.awaitHits(s.fault, 1)
	s.begun = time.Now()
	s.wantBystanderUnaware()
	if answered := s.struck.look().Requests - before; answered > 0 {
		s.Error("the write has ended during the stall")
	}
	stalled := s.endOnDisk()
	if got := answers(); outcomeOf(got) != "a" || got[0].Took < stalled-drift(stalled) {
		s.Errorf("the write has ended as %+v, want success after %s", got, stalled)
	}
	s.struck.wantIO("a", firstDisk.reads(0, 1))
	s.wantHits(1, 1, 0)
}

// limitsDisk is for a limit of five blocks a second. QEMU lets the first requests pass at once.
func limitsDisk(s *scene) {
	const letters, least = "abcdef", 2 * time.Second
	s.strike()
	before := s.struck.look().Uptime
	s.struck.wantIO(letters+letters, firstDisk.writes(0, letters), firstDisk.reads(0, len(letters)))
	if took := s.struck.look().Uptime - before; took < least-drift(least) {
		s.Errorf("%d requests have taken %s, want at least %s", 2*len(letters), took, least)
	}
	s.endOnDisk()
	hits := int(s.fault.GetHits())
	if s.wantHits(hits, hits, 0); hits == 0 || hits >= 2*len(letters) {
		s.Errorf("%d hits, want some of the %d requests, but not the first", hits, 2*len(letters))
	}
}

func onlyWatches(s *scene) {
	s.strike()
	s.struck.wantIO("a.bab", firstDisk.writes(0, "a"), firstDisk.flush(), firstDisk.writes(1, "b"), firstDisk.reads(0, 2))
	s.end()
	s.struck.wantIO("ab", firstDisk.reads(0, 2))
	s.wantHits(1, 1, 0)
}

func (s *scene) wantLost(writes int) {
	s.Helper()
	if s.wantHits(1, 1, 0); s.fault.GetLostWrites() != uint64(writes) {
		s.Errorf("the fault reports %d lost writes (%q), want %d", s.fault.GetLostWrites(), s.fault.GetDetails(), writes)
	}
}

// losesUnflushed cuts the power after the disks have acknowledged writes. A flush saves only those of its own disk. The
// peer's disks are watched, too, and must lose nothing.
func losesUnflushed(s *scene) {
	pulse := s.pulse()
	s.inject("disk-watch guests=STRUCK,PEER")
	s.peer.wantIO("p", firstDisk.writes(0, "p"))
	s.struck.wantIO("xab.cdacd", secondDisk.writes(0, "x"),
		firstDisk.writes(0, "ab"), firstDisk.flush(), firstDisk.writes(1, "cd"), firstDisk.reads(0, 3))
	s.strike()
	s.awaitHits(s.fault, 1)
	s.wantSilence(pulse, downTime)
	s.end()
	s.awaitBoot()
	s.struck.wantIO("ab..", firstDisk.reads(0, 3), secondDisk.reads(0, 1))
	s.peer.wantIO("p", firstDisk.reads(0, 1))
	s.wantLost(3)
}

// losesSinceBeginning has no disk-watch, so the write before the fault is safe.
func losesSinceBeginning(s *scene) {
	s.struck.wantIO("a", firstDisk.writes(0, "a"))
	s.strike()
	s.struck.wantIO("b", firstDisk.writes(1, "b"))
	s.awaitHits(s.fault, 1)
	s.end()
	s.awaitBoot()
	s.struck.wantIO("a.", firstDisk.reads(0, 2))
	s.wantLost(1)
}

// overwrite fills blocks with "o" for good, and then with "w" without a flush.
func (s *scene) overwrite(blocks int) {
	s.Helper()
	old, unflushed := strings.Repeat("o", blocks), strings.Repeat("w", blocks)
	s.inject("disk-watch" + onGuest)
	s.struck.wantIO(old+"."+unflushed, firstDisk.writes(0, old), firstDisk.flush(), firstDisk.writes(0, unflushed))
}

// tears matches the blocks of overwrite after the cut.
func tears(pattern string) func(*scene) {
	return func(s *scene) {
		const blocks = 24
		s.overwrite(blocks)
		s.strike()
		s.awaitHits(s.fault, 1)
		s.end()
		s.awaitBoot()
		answers := s.struck.beginIO(firstDisk.reads(0, blocks))()
		got := outcomeOf(answers)
		if !regexp.MustCompile(pattern).MatchString(got) {
			s.Errorf("the disk has %q, want %s", got, pattern)
		}
		for i, a := range answers {
			if strings.Trim(string(a.Fills[:]), "ow") != "" {
				s.Errorf("block %d has the sectors %q, want only old and new ones", i, a.Fills)
			}
		}
		s.wantLost(blocks - strings.Count(got, "w"))
	}
}

// losesChosen shows that a second choice replaces the first. It does not use awaitBoot, because the real-time clock
// stands still while writes are kept.
func losesChosen(s *scene) {
	const blocks = 6
	s.overwrite(blocks)
	cut := s.awaitHits(s.inject("power-cut keep-writes"+onGuest), 1)
	if len(cut.GetUnflushed()) != blocks {
		s.Fatalf("the power cut has kept %v, want %d writes", cut.GetUnflushed(), blocks)
	}
	for i, w := range cut.GetUnflushed() {
		const size = witness.BlockBytes
		if w.GetDisk() != "first" || w.GetOffsetBytes() != uint64(i)*size || w.GetBytes() != size {
			s.Errorf("write %d is %v, want block %d of the first disk", i+1, w, i)
		}
	}
	s.inject("lose-writes writes=1,6" + onGuest)
	s.strike()
	s.awaitEnd()
	s.wantBystanderUnaware()
	_, err := s.operator.Clear(s.Context(), s.cluster, cut.GetId())
	s.check(err)
	s.struck.connect()
	s.struck.wantIO("wowoow", firstDisk.reads(0, blocks))
	s.wantLost(3)
}
