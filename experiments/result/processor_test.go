package result

import "testing"

func TestProcessorModel(t *testing.T) {
	const info = "processor\t: 0\ncpu family\t: 6\nmodel\t\t: 85\nmodel name\t: Chip  9: fast\n\nmodel name\t: other\n"
	if got, err := processorModel(info); err != nil || got != "Chip 9: fast, 6/85" {
		t.Errorf("model %q, %v", got, err)
	}
	if got, err := processorModel("processor\t: 0\n"); err == nil {
		t.Errorf("found the model %q in a text without one", got)
	}
}
