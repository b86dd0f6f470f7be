package main

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"fermata/internal/plural"
)

// fuzzTurns is the number of fuzz targets in a share. More would mostly spend their time in the compiler.
const fuzzTurns = 3

// exposure is the number of files that a part depends on, and that have changed since it last passed.
type exposure int

// neverPassed is also the exposure of a part whose commit this clone lacks.
const neverPassed exposure = math.MaxInt32

func (e exposure) String() string {
	if e == neverPassed {
		return "no known pass"
	}
	return plural.Count(int(e), "file") + " changed"
}

// exposuresOf compares the working tree with the record. The result has the names of the parts as keys.
func (t tree) exposuresOf(parts []part) (map[string]exposure, error) {
	passed, err := readRecord()
	if err != nil {
		return nil, err
	}
	changes := map[string][]string{} // by the commits that this clone has
	for _, commit := range passed {
		if _, seen := changes[commit]; seen {
			continue
		}
		if _, err := commitOf(commit); err != nil {
			continue
		}
		if changes[commit], err = changedSince(commit); err != nil {
			return nil, err
		}
	}
	exposures := map[string]exposure{}
	for _, p := range parts {
		exposures[p.name] = neverPassed
		if files, known := changes[passed[p.name]]; known {
			exposures[p.name] = exposure(len(t.inputsAmong(files, p.dirs...)))
		}
	}
	return exposures, nil
}

// shareOf chooses exposed parts that fit into a time, the most exposed first. The same commit chooses the same parts.
//
// CI cannot add to the record, so a strict order would repeat one share until somebody else does. Each exposure is
// therefore multiplied by a lot: a part always precedes one that is half as exposed, and closer ones take turns. Fuzz
// targets, and the tests of the product's own packages, depend on few files, and would always lose. They have places of
// their own, which go by lot alone.
func shareOf(all []part, exposures map[string]exposure, commit string, left time.Duration) []part {
	open := slices.DeleteFunc(slices.Clone(all), func(p part) bool {
		return p.kind == measurement || exposures[p.name] == 0
	})
	byLot, byExposure := map[string]float64{}, map[string]float64{}
	for _, p := range open {
		byLot[p.name] = lot(commit, p.name)
		byExposure[p.name] = byLot[p.name] * float64(exposures[p.name])
	}
	take := func(most int, wanted func(part) bool, rank map[string]float64) (taken []part) {
		slices.SortStableFunc(open, func(a, b part) int { return cmp.Compare(rank[b.name], rank[a.name]) })
		var rest []part
		for _, p := range open {
			if len(taken) < most && wanted(p) && p.estimate <= left {
				taken, left = append(taken, p), left-p.estimate
			} else {
				rest = append(rest, p)
			}
		}
		open = rest
		return taken
	}
	isTest := func(p part) bool { return p.kind != fuzzing }
	first := take(1, isTest, byExposure) // before the lots, or the longest tests would never fit
	targets := take(fuzzTurns, func(p part) bool { return !isTest(p) }, byLot)
	narrow := take(1, func(p part) bool { return isTest(p) && slices.ContainsFunc(p.dirs, inProduct) }, byLot)
	return slices.Concat(first, narrow, take(len(open), isTest, byExposure), targets)
}

func inProduct(dir string) bool { return !within(dir, "experiments") }

// lot returns a number from 1 to less than 2.
func lot(commit, name string) float64 {
	sum := sha256.Sum256([]byte(commit + " " + name))
	return 1 + float64(binary.BigEndian.Uint32(sum[:]))/(1<<32)
}
