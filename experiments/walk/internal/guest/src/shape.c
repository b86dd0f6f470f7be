/* Reads the shape from the command line: the name of the kernel, and then a number for each field. */
#include "guest.h"

struct shape shape;

void shape_read(const char *line) {
	u32 fields[6] = {0}, at = 0;
	while (*line && *line++ != ' ') continue;
	for (; *line && at < 6; line++) {
		if (*line == ' ') at++;
		else fields[at] = fields[at] * 10 + *line - '0';
	}
	shape = (struct shape){fields[0], fields[1] ?: 1, fields[2] ?: 1, fields[3], fields[4] / PAGE, fields[5] / PAGE};
}
