package api

import (
	"fmt"
	"strings"
	"testing"

	"fermata/protocol/fault"
)

// TestEnums_ConvertEveryValue fails if a value is added to only one side, or if two are mixed up.
func TestEnums_ConvertEveryValue(t *testing.T) {
	convertsAll(t, "CUT_", Cut_value, CutOf, Cut.Domain)
	convertsAll(t, "CAPTURE_MODE_", CaptureMode_value, CaptureModeOf, CaptureMode.Domain)
	convertsAll(t, "FENCING_", Fencing_value, FencingOf, Fencing.Domain)
	convertsAll(t, "OUTSIDE_", Outside_value, OutsideOf, Outside.Domain)
}

func convertsAll[D ~uint8, W ~int32](t *testing.T, prefix string, values map[string]int32, of func(D) W, domain func(W) (D, error)) {
	t.Helper()
	unknown, known := []W{-1, W(len(values))}, 0
	for name, number := range values {
		if name == prefix+"UNSPECIFIED" {
			unknown = append(unknown, W(number))
			continue
		}
		known++
		d, err := domain(W(number))
		if got := prefix + strings.ToUpper(strings.ReplaceAll(fmt.Sprint(d), "-", "_")); err != nil || got != name || of(d) != W(number) {
			t.Errorf("%s becomes %v (error %v), and then %v", name, d, err, of(d))
		}
	}
	for _, w := range unknown {
		if d, err := domain(w); fault.ClassOf(err) != fault.Invalid {
			t.Errorf("%s%d becomes %v (error %v), want a refusal", prefix, w, d, err)
		}
	}
	// A domain type prints a value that has no name as a number.
	if next := fmt.Sprint(D(known)); !strings.Contains(next, fmt.Sprint(known)) {
		t.Errorf("%s has no value on the wire", next)
	}
}
