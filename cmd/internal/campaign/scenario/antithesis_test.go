package scenario

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"
)

func TestParse_Antithesis(t *testing.T) {
	const (
		container = "spec: {name: c, guests: [{name: a, memory: 256MiB, container: {image: docker://a}}]}\n"
		machine   = "spec: {name: c, guests: [{name: a, memory: 256MiB, kernel: /k}]}\n"
	)
	read := func(text string) (*File, error) {
		f, err := Parse(Source{Dir: "/", Text: text + "\ndraw: {plans: 1, from: [{kind: reset, guests: a}]}"})
		if err == nil {
			_, _, err = f.ReadSpec(os.Getenv)
			err = errors.Join(err, f.CheckRunnable(), f.CheckExplorable())
		}
		return f, err
	}
	f, err := read(container + "antithesis: {template: t, timeout: 1s}")
	if err != nil || *f.Antithesis != (Antithesis{"t", 3, time.Second}) || f.Duration != harnessDuration {
		t.Fatalf("%+v, %v", f, err)
	}
	if err := f.CheckCrashes(); err == nil || !strings.Contains(err.Error(), "antithesis") {
		t.Errorf("crash states: %v", err)
	}
	for text, want := range map[string]string{
		container + "antithesis: false":         `needs "checks"`,
		container + "antithesis: main":          "antithesis",
		container + "antithesis: {parallel: 0}": "parallel",
		container + "antithesis: {timeout: 0s}": "above 0",
		machine + "antithesis: true":            "guest a is none",
		"checkpoint: c@1\nantithesis: true":     `needs "spec"`,
	} {
		if _, err := read(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", text, err, want)
		}
	}
}
