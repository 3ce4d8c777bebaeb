out/model.txt: build/features.txt config.txt
	mkdir -p out
	cat $^ > $@
	cat config.txt >> history.txt

build/features.txt: data.txt
	mkdir -p build
	sort $< > $@

out/score.txt: out/model.txt
	wc -c < $< > $@

.PHONY: test further clean
test: out/score.txt
	cat $<

further: out/model.txt
	echo further >> $<

clean:
	rm -rf build
