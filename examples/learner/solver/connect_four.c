/* The true value of every move of a position of connect four: 1 win, 0 draw, -1 loss for its player, x illegal.
 *
 * Reads positions as `examples/learner/connect_four.py` has them: a line with two numbers, the stones of who moves and
 * those of the other. Alpha-beta search with a table of what it has seen; it asks "is this worth at least so much?", so
 * that an answer is yes or no. Seven columns of six cells and an empty one, so that no row goes on in the next column.
 *
 * Of the empty board ("0 0") it says -1 -1 0 1 0 -1 -1, as V. Allis found ("A knowledge-based approach of connect-four",
 * 1988): who begins wins from the centre column alone. That takes 22 minutes, and TABLE_BITS = 29.
 */
#include <inttypes.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

typedef uint64_t stones;

enum { COLUMNS = 7, STEP = 7, TABLE_BITS = 25 };
static const stones BOTTOM = 0x0000040810204081, COLUMN = 63, BOARD = 0x0000040810204081 * 63;
static const int INNER_FIRST[COLUMNS] = {3, 2, 4, 1, 5, 0, 6};
static uint64_t *seen; /* position, bound and result in one word */

/* The free cells that give these stones four in a row. */
static stones fourth(stones mine, stones taken) {
  stones found = mine << 1 & mine << 2 & mine << 3;
  for (int step = STEP - 1; step <= STEP + 1; step++) {
    stones before = mine << step & mine << 2 * step, after = mine >> step & mine >> 2 * step;
    found |= (before & (mine << 3 * step | mine >> step)) | (after & (mine >> 3 * step | mine << step));
  }
  return found & BOARD & ~taken;
}

/* Whether the game is worth at least `least` (0 or 1) to the player to move. */
static int worth(stones mine, stones taken, int least) {
  stones other = mine ^ taken, free = (taken + BOTTOM) & BOARD;
  if (free & fourth(mine, taken)) return 1;
  stones threats = fourth(other, taken), forced = free & threats;
  if (forced & (forced - 1)) return 0; /* two threats cannot both be blocked */
  if (forced) free = forced;
  free &= ~(threats >> 1); /* below a threat: the opponent would complete it */
  if (!free) return taken == BOARD && least == 0;

  stones key = mine + taken + BOTTOM, mirrored = 0;
  for (int column = 0; column < COLUMNS; column++)
    mirrored |= (key >> STEP * column & 127) << STEP * (COLUMNS - 1 - column);
  if (mirrored < key) key = mirrored;
  uint64_t question = key << 2 | (uint64_t)least << 1, *place = &seen[question * 0x9E3779B97F4A7C15 >> (64 - TABLE_BITS)];
  if ((*place & ~(uint64_t)1) == question) return *place & 1;

  stones moves[COLUMNS];
  int promise[COLUMNS], count = 0; /* how many threats a move makes: the best ones first */
  for (int i = 0; i < COLUMNS; i++) {
    stones move = free & COLUMN << STEP * INNER_FIRST[i];
    if (!move) continue;
    int threats_made = __builtin_popcountll(fourth(mine | move, taken | move)), at = count++;
    for (; at && promise[at - 1] < threats_made; at--) moves[at] = moves[at - 1], promise[at] = promise[at - 1];
    moves[at] = move, promise[at] = threats_made;
  }
  int answer = 0;
  for (int i = 0; i < count && !answer; i++) answer = !worth(other, taken | moves[i], 1 - least);
  *place = question | answer;
  return answer;
}

int main(void) {
  stones mine, other;
  seen = calloc((size_t)1 << TABLE_BITS, sizeof *seen);
  if (!seen) return 1;
  while (scanf("%" SCNu64 " %" SCNu64, &mine, &other) == 2) {
    stones taken = mine | other, wins = fourth(mine, taken);
    for (int column = 0; column < COLUMNS; column++) {
      stones move = (taken + ((stones)1 << STEP * column)) & COLUMN << STEP * column & ~taken;
      if (!move) printf("x");
      else if (move & wins) printf("1");
      else printf("%d", worth(other, taken | move, 1) ? -1 : worth(other, taken | move, 0) ? 0 : 1);
      printf(column < COLUMNS - 1 ? " " : "\n");
    }
    fflush(stdout);
  }
  return 0;
}
