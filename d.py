import subprocess as sp,sys,time,json,signal,os,threading
from concurrent.futures import ThreadPoolExecutor
from http.server import *
B='/tmp/w/win/b/'; K=os.environ['PROCESSION_KAFKA']; U=open('/tmp/w/win/u').read().strip(); R=str(int(time.time()))
log=lambda n:f'kafka://{K}/{U}-{n}'
def fill(n,c,k): sp.run([B+'procession','send',log(n),'--key','k'],input=''.join(json.dumps({'k':str(i%k)})+'\n' for i in range(c)),text=True,check=True,capture_output=True)
def go(mode,t,until,extra=[],after=0,sub=None,limit=60):
    sub=sub or f'{U}-{mode}{len(extra)}-{R}'; f=f'/tmp/w/win/{mode}{len(extra)}.out'
    p=sp.Popen([B+'examples/table_d',mode,log(t),sub,*extra],stdout=open(f,'w'),stderr=sp.STDOUT); e=time.time()+limit
    while not until(open(f).read()) and time.time()<e and p.poll() is None: time.sleep(.2)
    time.sleep(after); s=time.time(); p.send_signal(signal.SIGINT); p.wait(); o=open(f).read(); L=o.splitlines()
    print(f'== {mode} {extra} exit={p.returncode} shutdown={time.time()-s:.2f}s records={n(o)} calls={o.count("call ")}', L if len(L)<22 else L[:5]+['...']+L[-4:],flush=True)
n=lambda o:sum(int(l.split()[3]) for l in o.splitlines() if l.startswith('call '))
def d1():
    go('window','a',lambda o:n(o)>=21000); go('window','a',lambda o:n(o)>=21000,['p']); go('linger','a',lambda o:'warning' in o,limit=75)
def d23():
    for m,u in(('d2','assigned'),('d3','holding')):
        go(m,'b',lambda o:u in o,after=4); go(m,'b',lambda o:'assigned' in o,after=4)
def d4():
    go('d4','c',lambda o:n(o)>=4995); go('d4','c',lambda o:n(o)>=4995,['p'])
def d5():
    S=[]
    class H(BaseHTTPRequestHandler):
        protocol_version='HTTP/1.1'
        def do_POST(s):
            S.append(len(json.loads(s.rfile.read(int(s.headers['content-length']))))); time.sleep(.5); s.send_response_only(204); s.end_headers()
    v=ThreadingHTTPServer(('127.0.0.1',0),H); threading.Thread(target=v.serve_forever,daemon=True).start()
    open('/tmp/w/win/c.toml','w').write('concurrency = 100\nturn_timeout = "10s"\n')
    r=sp.run([B+'procession','consume',log('c'),'--subscription',f'{U}-d5-{R}','--http',f'http://127.0.0.1:{v.server_port}/','--http-batch','100','--config','/tmp/w/win/c.toml','--until-end'],capture_output=True,text=True,timeout=120)
    print('== d5',r.returncode,S,r.stderr[-500:],flush=True)
if sys.argv[1]=='fill':
    fill('a',21000,22); fill('b',200,200); sp.run([B+'examples/table_d','fill4',log('c')],check=True)
else:
    with ThreadPoolExecutor(4) as p: list(p.map(lambda f:globals()[f](),sys.argv[1:]))
