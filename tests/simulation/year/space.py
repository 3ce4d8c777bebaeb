from tests.simulation.copies.views import SETTINGS
class Space:
    def __init__(self, world, disks, disk):
        self._world, self._disks, self._disk, self._at = world, disks, disk, 0
    def report(self):
        return {}
    async def tidy(self, leader):
        if self._world.now - self._at < 4*3600: return
        self._at = self._world.now
        old = [r for r, at in self._disk.used_at.items() if at < self._at - 86400]
        needed = await leader.file_queries.needed(old)
        needed -= await leader.file_queries.surplus(self._disk.name, list(needed), named=False)
        self._disks.remove(set(old) - needed, self._disk)
