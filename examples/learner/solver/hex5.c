/* The true value of every move of a position of hex on five by five cells: 1 win, -1 loss for its player, x illegal.
 *
 * Reads positions as `examples/learner/hex5.py` has them: a line with two numbers, the stones of who moves, who joins the
 * first row with the last, and those of the other, who joins columns. The search returns not only who wins but also with
 * which cells: a move of the loser anywhere else changes nothing, so there is no need to try it.
 */
#include <inttypes.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

typedef uint32_t cells;

enum { SIZE = 5, CELLS = SIZE * SIZE, TABLE_BITS = 22 };
static const cells ALL = (1 << CELLS) - 1, ROW = 31, COLUMN = 0x108421;
static const cells OTHER_WINS = (cells)1 << 31; /* beside the cells with which they do */
static const int INNER_FIRST[CELLS] = {12, 8, 16, 7, 17, 11, 13, 4, 20, 6, 18, 3, 21, 9, 15, 2, 22, 10, 14, 1, 23, 5, 19, 0, 24};
static struct { uint64_t position; cells answer; } *seen;

static cells around(cells some) {
  cells right = some & ~(COLUMN << (SIZE - 1)), left = some & ~COLUMN;
  return (right << 1 | left >> 1 | some << SIZE | some >> SIZE | left << (SIZE - 1) | right >> (SIZE - 1)) & ALL;
}

/* All stones connected to the given ones. */
static cells group(cells some, cells stones) {
  cells last;
  some &= stones;
  do last = some, some |= around(some) & stones;
  while (some != last);
  return some;
}

static cells first_edge(int rows) { return rows ? ROW : COLUMN; }
static cells last_edge(int rows) { return rows ? ROW << SIZE * (SIZE - 1) : COLUMN << (SIZE - 1); }
static cells lowest(cells some) { return some & -some; }
static cells lowest_two(cells some) { return lowest(some) | lowest(some & (some - 1)); }

/* The free cells with which these stones connect their edges in one move. */
static cells winning(cells stones, cells free, int rows) {
  cells first = first_edge(rows), last = last_edge(rows);
  return (first | around(group(first, stones))) & (last | around(group(last, stones))) & free;
}

/* Where these stones are joined although the other one moves, the cells that hold them together: two for each gap, so that
 * one of them can be had. 0 if that was not found. */
static cells joined(cells stones, cells free, int rows) {
  cells first = first_edge(rows), last = last_edge(rows), reached = 0, left = stones, held = 0;
  for (int more = 1; more;) {
    more = 0;
    cells gap = around(reached) & last & free & ~held;
    if (gap & (gap - 1)) return held | lowest_two(gap);
    for (cells rest = left; rest;) {
      cells one = group(lowest(rest), left);
      rest &= ~one;
      gap = around(one) & (first | around(reached)) & free & ~held;
      if (!(one & first)) {
        if (!(gap & (gap - 1))) continue;
        held |= lowest_two(gap);
      }
      reached |= one, left &= ~one, more = 1;
      if (reached & last) return held;
    }
  }
  return 0;
}

/* The cells that the winning player needs for the win. */
static cells solve(cells mine, cells other, int rows) {
  cells free = ALL & ~(mine | other), wins = winning(mine, free, rows);
  if (wins) return lowest(wins);
  cells threats = winning(other, free, !rows);
  if (threats & (threats - 1)) return OTHER_WINS | lowest_two(threats);
  cells held = joined(other, free, !rows);
  if (held) return OTHER_WINS | held;

  uint64_t position = ((uint64_t)mine << CELLS | other) << 1 | (uint64_t)rows;
  size_t place = position * 0x9E3779B97F4A7C15 >> (64 - TABLE_BITS);
  if (seen[place].answer && seen[place].position == position) return seen[place].answer;
  cells worth_trying = threats ? threats : free, needed = threats, answer = 0;
  for (int i = 0; i < CELLS && !answer; i++) {
    cells move = (cells)1 << INNER_FIRST[i];
    if (!(move & worth_trying)) continue;
    cells with = solve(other, mine | move, !rows);
    if (with & OTHER_WINS) answer = (with & ~OTHER_WINS) | move;
    else needed |= with, worth_trying &= with;
  }
  if (!answer) answer = OTHER_WINS | needed;
  seen[place].position = position, seen[place].answer = answer;
  return answer;
}

int main(void) {
  cells mine, other;
  seen = calloc((size_t)1 << TABLE_BITS, sizeof *seen);
  if (!seen) return 1;
  while (scanf("%" SCNu32 " %" SCNu32, &mine, &other) == 2) {
    cells free = ALL & ~(mine | other), wins = winning(mine, free, 1);
    for (int cell = 0; cell < CELLS; cell++) {
      cells move = (cells)1 << cell;
      if (!(move & free)) printf("x");
      else printf("%d", move & wins || solve(other, mine | move, 0) & OTHER_WINS ? 1 : -1);
      printf(cell < CELLS - 1 ? " " : "\n");
    }
    fflush(stdout);
  }
  return 0;
}
